"""The parts of `scripts/day`. A module uses only those above it.

| module | task |
|---|---|
| `applications` | the table of the applications, whose code is in `programs` |
| `backups` | the archiver and the scheduled backups |
| `installation` | the machines, users, databases and proxies |
| `traffic` | runs the applications, and records their requests |
| `maintenance` | the table of the operator's steps, with the errors that the manual announces for each |
| `outcomes` | checks the writes and the errors |
| `leftovers` | checks what the clients leave behind |
| `costs` | checks the processor time |

A further application needs a program, and a row in `APPLICATIONS`. A further step needs a function, and a row in `STEPS`.
"""
