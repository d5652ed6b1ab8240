//! Advisories in the OSV format, and the packages that they affect.
