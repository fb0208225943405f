// Package versions represents one version of an Ingress, route, Gateway or Service: its claim, and what follows from that claim alone.
//
// When the newest version of an object is broken, the last good one may be served instead. This package decides whether that is
// safe, and closes the paths that only the newest version protects. The stage intake keeps the versions and chooses between them.
package versions
