"""The parts of bench/figures.py.

```text
sections/ ──▶ campaign ──▶ runner: a benchmark's JSON lines ──▶ store: one file for each section
                  │                                               │
                  ▼                                               ▼
                page ◀── a block of Markdown ◀── a section's `render` ◀── records
```

Only raw records are stored, so a table can change without a new measurement.
"""
