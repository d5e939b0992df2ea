//! The memory of the shard's parts. A part posts its bytes before it asks for more, so the total is known without
//! asking any part. The coordinator posts every change. The shard posts for a background part when that returns.

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Account {
    /// The table of requests in flight, and their timers.
    RequestTable,
    /// The keys and buffered values of those requests.
    RequestHeap,
    /// Bytes that the current request does not own yet. Otherwise a hint for an unreachable owner could take them.
    RequestReserve,
    /// The writes that wait for a send window.
    SendQueue,
    /// The writes that this node relays as a fallback.
    Relays,
    Regions,
    Leases,
    /// The commit's intents, outcomes and reply records.
    Intents,
    Outcomes,
    Replies,
    /// The driver's queues, windows and connections.
    Links,
    /// The hints in flight. This account and the following ones are the *background*, which has its own reserve.
    Handoff,
    AntiEntropy,
    Handback,
    Transfer,
}

const ACCOUNTS: usize = Account::Transfer as usize + 1;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    accounts: [u64; ACCOUNTS],
    foreground: u64,
    background: u64,
}

impl Ledger {
    /// The bytes of an account.
    #[inline]
    pub(crate) fn of(&self, account: Account) -> u64 {
        self.accounts[account as usize]
    }

    /// Sets the bytes of an account.
    #[inline]
    pub(crate) fn post(&mut self, account: Account, bytes: u64) {
        let before = std::mem::replace(&mut self.accounts[account as usize], bytes);
        let total =
            if (account as usize) < Account::Handoff as usize { &mut self.foreground } else { &mut self.background };
        *total = *total - before + bytes;
    }

    #[inline]
    pub(crate) fn add(&mut self, account: Account, bytes: u64) {
        self.post(account, self.of(account) + bytes);
    }

    #[inline]
    pub(crate) fn subtract(&mut self, account: Account, bytes: u64) {
        self.post(account, self.of(account) - bytes);
    }

    #[inline]
    pub(crate) fn foreground(&self) -> u64 {
        self.foreground
    }

    #[inline]
    pub(crate) fn background(&self) -> u64 {
        self.background
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_total_is_the_sum_of_the_last_postings_of_its_accounts() {
        let mut ledger = Ledger::default();
        ledger.post(Account::Links, 100);
        ledger.post(Account::Links, 30);
        ledger.add(Account::RequestHeap, 9);
        ledger.subtract(Account::RequestHeap, 4);
        ledger.post(Account::Handoff, 7);
        ledger.post(Account::Transfer, 1);
        assert_eq!((ledger.foreground(), ledger.background(), ledger.of(Account::RequestHeap)), (35, 8, 5));
    }
}
