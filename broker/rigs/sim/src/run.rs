//! The state of a run with faults, which its clients and checks share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tracing::Instrument;

use crate::cluster::Cluster;
use crate::mix::Mix;
use crate::oracle::{Groups, Queue, Records};
use crate::store::Store;

/// How long anything may take while there is no fault.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// What the tasks of a run share. They run on machine 0, which has no faults.
pub struct Run {
    pub mix: Mix,
    pub cluster: Cluster,
    pub store: Store,
    pub records: RefCell<Records>,
    pub groups: RefCell<Groups>,
    pub queue: RefCell<Queue>,
    /// Clients finish what they have begun.
    pub is_ending: Cell<bool>,
    pub running_clients: RefCell<BTreeSet<String>>,
}

impl Run {
    pub fn new(mix: Mix) -> Run {
        Run {
            cluster: Cluster::new(&mix),
            store: Store::default(),
            records: RefCell::new(Records::new(&mix)),
            groups: RefCell::default(),
            queue: RefCell::default(),
            is_ending: Cell::new(false),
            running_clients: RefCell::default(),
            mix,
        }
    }

    /// Starts a client. It must end soon after [`Run::is_ending`] is set.
    pub fn start_client(self: &Rc<Self>, name: String, client: impl AsyncFnOnce(&Run) + 'static) {
        self.running_clients.borrow_mut().insert(name.clone());
        let (run, span) = (self.clone(), tracing::info_span!("client", %name));
        let work = async move {
            client(&run).await;
            run.running_clients.borrow_mut().remove(&name);
        };
        spawn_local(work.instrument(span));
    }
}
