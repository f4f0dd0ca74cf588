"""What the comparisons under bench/ share: the servers of one system, an HTTP client, alternating rounds, and records."""
