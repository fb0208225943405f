// Package intake is the first stage of a build. It finds out what has changed, and which version of each object to serve.
//
// Read compares the snapshot with the previous one, and asks the sources for the claims of changed objects. ChooseVersions picks the
// newest version of each, or the last good one if the newest is broken. Both mark the hosts and upstreams that later stages must build.
package intake
