package text

import (
	"fmt"
	"io"
	"strings"
	"time"

	"headgate/group/gossip"
)

// GossipStatus prints the state of the gossip protocol, over which the edge hosts of a group talk to each other. Problems come first,
// followed by the member hosts and the encryption keys.
func GossipStatus(w io.Writer, s gossip.Status) error {
	p := &page{labelWidth: 11, control: ' '}
	if s.Clash != "" {
		p.line("REFUSED", "%s", s.Clash)
	}
	for _, c := range s.Conditions {
		p.line("problem", "%s %s for %s: %s", c.Kind, c.Peer, time.Since(c.Since).Round(time.Second), c.Message)
	}
	p.line("host", "%s at %s, group %s", s.Host, s.Address, s.Cluster)
	for _, m := range s.Members {
		if m.LegacyProtocol {
			p.line("member", "%s at %s (release 0.3 or older: messages have no forward secrecy until you upgrade it)", m.Name, m.Address)
			continue
		}
		p.line("member", "%s at %s", m.Name, m.Address)
	}
	// The first key encrypts messages. Further keys exist only during a rotation.
	for i, id := range s.Keys {
		if i == 0 {
			p.line("key", "%s in use", id)
			continue
		}
		p.line("key", "%s accepted: the rotation is not finished", id)
	}
	for _, r := range s.Retired {
		p.line("key", "%s retired at %s", r.ID, r.At.UTC().Format(time.RFC3339))
	}
	return p.write(w)
}

// Rotation prints the result of rotating the gossip key: one line for each host, and then the keys that are now valid.
func Rotation(w io.Writer, r gossip.Rotation) error {
	var b strings.Builder
	for _, o := range r.Hosts {
		word := "ok"
		if !o.OK {
			word = "MISSING"
		}
		fmt.Fprintf(&b, "%-8s %s: %s\n", word, o.Host, o.Message)
	}
	switch {
	case r.Finished:
		fmt.Fprintf(&b, "the key %s is in use, and no other is accepted\n", r.New)
	case r.Used:
		fmt.Fprintf(&b, "the key %s is in use, and %s is still accepted: when every host has the new one, run 'headgate gossip rotate-key --finish'\n", r.New, r.Old)
	}
	_, err := io.WriteString(w, b.String())
	return err
}
