// Package versions represents one version of an Ingress, route, Gateway or Service. A version consists of the object's claim (the
// hosts, paths and ports that it asks for) and of data derived from it.
//
// When the newest version of an object is invalid, the last good version may be served instead. This package decides whether that is
// safe, and blocks the paths that only the newest version protects. The intake package stores the versions and chooses between them.
package versions
