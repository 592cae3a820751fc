//! Gives connection tracking the size and the timeouts that kube-proxy sets by default. Timeouts
//! that differ from the kernel's defaults stay, and so does a larger table. It also accepts
//! packets outside of the TCP window.

use kontiki_base::error_chain;
use kontiki_host::Sysctls;

/// Each timeout with the kernel's default and its replacement, in seconds.
const TIMEOUTS: [(&str, u64, u64); 2] = [
    // Entries of connections that ended without a FIN would fill the table for five days.
    ("tcp_timeout_established", 432_000, 86_400),
    // A half-closed connection would lose its address translation after a minute.
    ("tcp_timeout_close_wait", 60, 3600),
];
const ENTRIES_PER_CORE: u64 = 32_768;
const ENTRIES_MIN: u64 = 131_072;
const ENTRIES_MAX: u64 = 1_048_576;
const ENTRIES_PER_BUCKET_MAX: u64 = 4;

/// Applies the settings. A failure is logged: in a container, the size belongs to the host.
pub(crate) fn apply(sysctls: &dyn Sysctls, cores: u64) {
    let replace = |name: &str, value: u64, is_due: &dyn Fn(u64) -> bool| {
        let name = format!("net/netfilter/nf_conntrack_{name}");
        let result = sysctls.get(&name).and_then(|current| {
            if current.parse().is_ok_and(is_due) {
                sysctls.set(&name, &value.to_string())?;
            }
            Ok(())
        });
        if let Err(e) = result {
            tracing::info!(error = %error_chain(&e), "connection tracking keeps the host's setting");
        }
    };
    for (name, default, value) in TIMEOUTS {
        replace(name, value, &|current| current == default);
    }
    let entries = (cores * ENTRIES_PER_CORE).clamp(ENTRIES_MIN, ENTRIES_MAX);
    // 0 means that there is no limit.
    replace("max", entries, &|current| (1..entries).contains(&current));
    let limit = sysctls.get("net/netfilter/nf_conntrack_max").ok();
    let limit = limit.and_then(|text| text.parse().ok()).unwrap_or(0);
    let buckets = limit / ENTRIES_PER_BUCKET_MAX;
    replace("buckets", buckets, &|current| current < buckets);
    // Otherwise such a packet can count as invalid and keep its untranslated address, to which the
    // receiver answers with a reset. Dropping invalid packets would break asymmetric routes.
    replace("tcp_be_liberal", 1, &|current| current == 0);
}

#[cfg(test)]
mod tests {
    use kontiki_host::FakeSysctls;

    use super::*;

    #[test]
    fn defaults_of_the_kernel_are_replaced_and_other_settings_stay() {
        let names = ["tcp_timeout_established", "tcp_timeout_close_wait", "max"];
        let names = names.map(|name| format!("net/netfilter/nf_conntrack_{name}"));
        for (before, after) in [
            (["432000", "60", "8192"], ["86400", "3600", "262144"]),
            (["7200", "10", "524288"], ["7200", "10", "524288"]),
        ] {
            let sysctls = FakeSysctls::default();
            for (name, value) in names.iter().zip(before) {
                sysctls.set(name, value).unwrap();
            }
            apply(&sysctls, 8);
            assert_eq!(names.each_ref().map(|n| sysctls.get(n).unwrap()), after);
        }
    }

    #[test]
    fn the_hash_table_grows_with_the_limit() {
        for (max, before, after) in [
            ("8192", "2048", "65536"),
            ("1048576", "65536", "262144"),
            ("262144", "262144", "262144"),
        ] {
            let sysctls = FakeSysctls::default();
            let buckets = "net/netfilter/nf_conntrack_buckets";
            sysctls.set("net/netfilter/nf_conntrack_max", max).unwrap();
            sysctls.set(buckets, before).unwrap();
            apply(&sysctls, 8);
            assert_eq!(sysctls.get(buckets).unwrap(), after);
        }
    }

    #[test]
    fn packets_outside_of_the_window_stay_part_of_their_connection() {
        let sysctls = FakeSysctls::default();
        let name = "net/netfilter/nf_conntrack_tcp_be_liberal";
        sysctls.set(name, "0").unwrap();
        apply(&sysctls, 8);
        assert_eq!(sysctls.get(name).unwrap(), "1");
    }
}
