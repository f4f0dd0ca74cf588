"""What the comparisons in bench/files and bench/log share: clusters on loopback, an HTTP client, and alternating rounds."""
