"""What the comparisons under bench/ share: the servers of one system, an HTTP client, and alternating rounds."""
