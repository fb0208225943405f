package text

import (
	"fmt"
	"io"
	"strings"
	"time"

	"headgate/cmd/headgate/text/terminal"
	"headgate/group/gossip"
)

// GossipStatus prints the state of the gossip protocol.
func GossipStatus(w io.Writer, status gossip.Status) error {
	p := &terminal.Page{LabelWidth: 11, ControlReplacement: ' '}
	if status.Clash != "" {
		p.AddLine("REFUSED", "%s", status.Clash)
	}
	for _, c := range status.Conditions {
		p.AddLine("problem", "%s %s for %s: %s", c.Kind, c.Peer, time.Since(c.Since).Round(time.Second), c.Message)
	}
	p.AddLine("host", "%s at %s, group %s", status.Host, status.Address, status.Cluster) // Cluster is the name of the group of hosts.
	for _, m := range status.Members {
		p.AddLine("member", "%s at %s", m.Name, m.Address)
	}
	// The first key encrypts messages. Further keys exist only during a rotation.
	for i, id := range status.Keys {
		if i == 0 {
			p.AddLine("key", "%s in use", id)
			continue
		}
		p.AddLine("key", "%s is also accepted, because the key rotation is not finished", id)
	}
	for _, r := range status.Retired {
		p.AddLine("key", "%s retired at %s", r.ID, r.At.UTC().Format(time.RFC3339))
	}
	return p.Print(w)
}

// Rotation prints the result of rotating the gossip key: one line for each host, and then the keys that are now valid.
func Rotation(w io.Writer, rotation gossip.Rotation) error {
	var b strings.Builder
	for _, outcome := range rotation.Hosts {
		label := "ok"
		if !outcome.OK {
			label = "MISSING"
		}
		fmt.Fprintf(&b, "%-8s %s: %s\n", label, outcome.Host, outcome.Message)
	}
	switch {
	case rotation.Finished:
		fmt.Fprintf(&b, "the key %s is in use, and no other is accepted\n", rotation.New)
	case rotation.Used: // the new key already encrypts messages
		fmt.Fprintf(&b,
			"the key %s is in use, and %s is still accepted: when every host has the new one, run 'headgate gossip rotate-key --finish'\n",
			rotation.New, rotation.Old)
	}
	_, err := io.WriteString(w, b.String())
	return err
}
