// Package relay is `headgate stream run`: it copies TCP connections and UDP datagrams between clients and peers, for the
// streams that the kernel cannot forward alone. It serves the table that it is given and knows nothing of the cluster.
// docs/design/0016-the-stream-process.md explains the choices.
package relay
