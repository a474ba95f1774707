"""The programs of the applications. `daily.applications` describes their input and output."""
