// Package intake is the first stage of a build. It finds out what has changed, and which version of each object to serve.
//
// Read compares the snapshot with the previous one, and has each changed object translated into a claim: the hosts, paths and ports
// that it asks for. ChooseVersions picks the newest version of each object, or the last good version if the newest is invalid. Both
// mark the hosts and upstreams that later stages must rebuild.
package intake
