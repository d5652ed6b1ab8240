//! Random changes between and during passes, some of which are cut.

use proptest::prelude::*;
use proptest::sample::select;

use super::Pair;
use crate::Pass::{Early, Last};

/// `a.b` sorts between `a` and `a/a` by bytes, but not in a list.
const PATHS: &[&str] = &["a", "a/a", "a/b", "a.b", "b", "b/a", "c"];
const CHANGES: &[&str] = &[
    "rm -rf $p; mkdir $p",
    "rm -rf $p; seq $n 99999 | head -c $n >$p",
    "rm -rf $p; ln -s missing/$n $p",
    "rm -rf $p; mkfifo $p",
    "rm -rf $p; ln -P $q $p",
    "rm -rf $p; mv $q $p",
    "test -f $p && echo $n | put $p $n",
    "test -f $p && truncate -s $n $p",
    "test -f $p && fallocate -p -o $((n / 3)) -l $n $p",
    "chmod 7$((n % 8))0 $p",
];

fn script() -> impl Strategy<Value = String> {
    let change = (select(PATHS), select(PATHS), 0..200_000, select(CHANGES))
        .prop_map(|(p, q, n, change)| format!("p={p} q={q} n={n}; {{ {change}; }} || true\n"));
    prop::collection::vec(change, 0..8).prop_map(|changes| changes.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases.div_ceil(32)))]

    #[test]
    fn a_mirror_leaves_an_equal_copy(rounds in prop::collection::vec(script(), 1..4)) {
        let pair = Pair::new("mkdir a b; seq 40000 | tee a/a a.b b/a >c; ln c a/b");
        for changes in rounds {
            pair.mirror(Early).unwrap();
            pair.shell(&changes);
            pair.mirror(Last).unwrap();
            pair.assert_equal();
        }
        prop_assert_eq!(pair.mirror(Last).unwrap().changed_entries, 0);
    }

    #[test]
    fn the_notices_lead_to_an_equal_copy(links in any::<bool>(), rounds in prop::collection::vec(script(), 1..6)) {
        let pair = Pair::new(&format!("mkdir a b; seq 40000 | tee a/a a.b b/a >c; ! {links} || ln c a/b"));
        let watch = crate::Watch::begin();
        pair.follow(&watch, Early, None);
        for changes in rounds {
            pair.shell(&changes);
            pair.follow(&watch, Last, Some(&[]));
            pair.assert_equal();
        }
    }

    #[test]
    fn the_last_pass_leaves_an_equal_copy(
        rounds in prop::collection::vec((script(), script(), 0..600_000_u64), 1..3),
    ) {
        let pair = Pair::new("mkdir a b; seq 40000 | tee a/a a.b b/a >c; ln c a/b");
        for (before, during, limit) in rounds {
            if let Err(error) = pair.cut(Early, [limit, u64::MAX]).0 {
                prop_assert!(error.is_transient(), "{error}");
            }
            pair.shell(&before);
            pair.disturbed(Early, &during).unwrap();
        }

        pair.copy(Last);
        prop_assert_eq!(pair.pass(Last).unwrap().changed_entries, 0);
    }
}
