//! Lets the work that needs a thread for each stream follow the number of processors.

use super::values::Values;
use super::{Config, ProcessContext, Source, find};

const FETCHERS: &str = "num.replica.fetchers";
/// A fetcher keeps one worker busy on each of its two brokers, and its windows need memory.
const CORES_PER_FETCHER: usize = 4;
const MEMORY_PER_FETCHER: u64 = 1 << 30;
/// So many connections carry 20 Gbit/s where each is limited to 5.
const FETCHERS_MAX: usize = 4;
const DECOMPRESSIONS_MIN: usize = 8;
/// The memory for requests that each further decompression needs. Half of it is its share.
const MEMORY_PER_DECOMPRESSION: usize = 16 << 20;

pub(super) fn fit(config: &mut Config, values: &mut Values, process: &ProcessContext) {
    let affordable = config.request_memory_bytes / MEMORY_PER_DECOMPRESSION;
    config.decompressions_max = process.cores.min(affordable).max(DECOMPRESSIONS_MIN) as u32;

    let affordable = process.memory_limit.map_or(usize::MAX, |limit| (limit / MEMORY_PER_FETCHER) as usize);
    let fetchers = (process.cores / CORES_PER_FETCHER).min(affordable).min(FETCHERS_MAX);
    let Some(key) = find(FETCHERS).filter(|_| fetchers > 1 && !values.set.contains_key(FETCHERS)) else {
        return;
    };
    if key.apply(config, &fetchers.to_string()).is_ok() {
        values.set.insert(FETCHERS.to_string(), (fetchers.to_string(), Source::Cores));
    }
}

#[cfg(test)]
mod tests {
    use super::super::BrokerArgs;
    use super::*;

    #[test]
    fn fetchers_and_decompressions_follow_the_cores_as_far_as_the_memory_allows() {
        let counts = |cores, limit_mib: Option<u64>, set: &[&str]| {
            let args =
                BrokerArgs { set: set.iter().map(ToString::to_string).collect(), ..BrokerArgs::default() };
            let memory_limit = limit_mib.map(|mib| mib << 20);
            let process = ProcessContext { is_root: true, cores, memory_limit, ..ProcessContext::default() };
            let config = Config::load(&args, &process).unwrap();
            (config.replica_fetchers, config.decompressions_max)
        };
        assert_eq!([0, 2, 12, 64].map(|cores| counts(cores, None, &[])), [(1, 8), (1, 8), (3, 12), (4, 16)]);
        assert_eq!(counts(64, Some(512), &[]), (1, 8));
        assert_eq!(counts(64, Some(16 << 10), &["num.replica.fetchers=1"]), (1, 64));
    }
}
