//! Runs the stack and thread-local storage of one thread on another, on x86-64.
//!
//! A suspended context has its callee-saved registers and its FS base, the address of its thread-local storage, on top of its stack.

#![allow(unsafe_code)]

use std::arch::naked_asm;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::{mem, ptr};

use super::turn::Signal;

const FUTEX_WAIT: i32 = libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG;
const FUTEX_WAKE: i32 = libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG;

/// Whether the kernel lets a program set its FS base (Linux 5.9 or later).
pub(super) fn is_supported() -> bool {
    const HWCAP2_FSGSBASE: libc::c_ulong = 2;
    // SAFETY: it only reads the auxiliary vector.
    static IS_SUPPORTED: LazyLock<bool> =
        LazyLock::new(|| unsafe { libc::getauxval(libc::AT_HWCAP2) } & HWCAP2_FSGSBASE != 0);
    // A new real thread may wait for the first call, and a simulated wake-up would never reach it.
    super::outside(|| *IS_SUPPORTED)
}

#[derive(Default)]
pub(super) struct Context {
    /// While it is suspended; 0 until that has happened once.
    stack_pointer: AtomicUsize,
    is_lent: Signal,
}

impl Context {
    /// Suspends the calling thread's context, and returns in whichever thread switches to it. The real thread sleeps until `wake`.
    pub(super) fn lend(&self, wake: &Signal) {
        // SAFETY: the set is initialised before it is used. With all signals blocked, no handler runs on the stack that
        // another thread uses, and `lend` itself does not touch the stack between the two signals.
        unsafe {
            let mut all = mem::zeroed();
            libc::sigfillset(&mut all);
            libc::pthread_sigmask(libc::SIG_BLOCK, &all, ptr::null_mut());
            lend(&self.stack_pointer, &self.is_lent.0, &wake.0);
        }
    }

    /// Suspends this context, which must be the running one, and continues `next`. With `give_back`, this one's real thread continues it.
    pub(super) fn switch_to(&self, next: &Context, give_back: Option<&Signal>) {
        if next.stack_pointer.load(Ordering::Acquire) == 0 {
            next.is_lent.wait();
        }
        let wake = give_back.map_or(ptr::null(), |wake| &raw const wake.0);
        // SAFETY: only one context runs at a time, so `next` is suspended, and its real thread sleeps.
        unsafe { switch(&self.stack_pointer, next.stack_pointer.load(Ordering::Acquire), wake) }
    }
}

/// Suspends the running context, and stores its stack pointer at `rdi`.
macro_rules! suspend {
    () => {
        "push rbp; push rbx; push r12; push r13; push r14; push r15; rdfsbase rax; push rax; mov [rdi], rsp"
    };
}

/// Continues the context at the stack pointer.
macro_rules! resume {
    () => {
        "pop rax; wrfsbase rax; pop r15; pop r14; pop r13; pop r12; pop rbx; pop rbp; ret"
    };
}

/// Gives the signal at `rdi`, without using the stack.
macro_rules! give {
    () => {
        "mov dword ptr [rdi], 1; mov esi, {wake}; mov edx, 1; mov eax, {futex}; syscall"
    };
}

#[unsafe(naked)]
unsafe extern "C" fn lend(stack_pointer: &AtomicUsize, is_lent: &AtomicU32, wake: &AtomicU32) {
    naked_asm!(
        suspend!(),
        "mov rbx, rdi; mov r12, rdx; mov rdi, rsi",
        give!(),
        "2: mov rdi, r12; mov esi, {wait}; xor edx, edx; xor r10d, r10d; mov eax, {futex}; syscall",
        "cmp dword ptr [r12], 0; je 2b",
        "mov rsp, [rbx]",
        resume!(),
        wake = const FUTEX_WAKE,
        wait = const FUTEX_WAIT,
        futex = const libc::SYS_futex,
    )
}

#[unsafe(naked)]
unsafe extern "C" fn switch(stack_pointer: &AtomicUsize, next: usize, wake: *const AtomicU32) {
    naked_asm!(
        suspend!(),
        "mov rsp, rsi",
        "mov rdi, rdx; test rdi, rdi; jz 2f",
        give!(),
        "2:",
        resume!(),
        wake = const FUTEX_WAKE,
        futex = const libc::SYS_futex,
    )
}
