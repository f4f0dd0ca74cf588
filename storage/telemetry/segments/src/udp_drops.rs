//! Reads how many datagrams Linux dropped because a socket's receive buffer was full.

/// The datagrams dropped at UDP sockets with this local port since they were opened; `None` if the system does not say.
///
/// The kernel walks its whole table of sockets for this, so call it only after datagrams have arrived: a drop means a full
/// buffer, whose datagrams the listener receives afterwards.
pub fn kernel_udp_drops(port: u16) -> Option<u64> {
    let tables = ["/proc/net/udp", "/proc/net/udp6"].into_iter().flat_map(std::fs::read_to_string);
    tables.filter_map(|table| drops_in_table(&table, port)).reduce(u64::saturating_add)
}

/// The second column is the local address in hexadecimal, and the last one counts drops.
fn drops_in_table(table: &str, port: u16) -> Option<u64> {
    let suffix = format!(":{port:04X}");
    let drops_in_row = |row: &str| {
        let mut columns = row.split_whitespace();
        columns.nth(1).filter(|local| local.ends_with(&suffix))?;
        columns.next_back()?.parse().ok()
    };
    table.lines().filter_map(drops_in_row).reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_local_port_counts() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops\n\
             12: 0100007F:158A 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 901 2 0000000000000000 41\n\
             13: 0100007F:9C40 0100007F:158A 01 00000000:00000000 00:00000000 00000000     0        0 902 2 0000000000000000 7\n";
        assert_eq!([5514, 5515].map(|port| drops_in_table(table, port)), [Some(41), None]);
    }
}
