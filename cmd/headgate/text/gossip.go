package text

import (
	"fmt"
	"io"
	"strings"
	"time"

	"headgate/sync/gossip"
)

// GossipStatus prints members and keys, starting with what is wrong.
func GossipStatus(w io.Writer, s gossip.Status) error {
	var b strings.Builder
	line := func(label, format string, args ...any) {
		fmt.Fprintf(&b, "%-11s %s\n", label, fmt.Sprintf(format, args...))
	}
	if s.Clash != "" {
		line("REFUSED", "%s", s.Clash)
	}
	for _, c := range s.Conditions {
		line("problem", "%s %s for %s: %s", c.Kind, c.Peer, time.Since(c.Since).Round(time.Second), c.Message)
	}
	line("host", "%s at %s, group %s", s.Host, s.Address, s.Cluster)
	for _, m := range s.Members {
		line("member", "%s at %s", m.Name, m.Address)
	}
	for i, id := range s.Keys {
		if i == 0 {
			line("key", "%s in use", id)
			continue
		}
		line("key", "%s accepted: the rotation is not finished", id)
	}
	for _, r := range s.Retired {
		line("key", "%s retired at %s", r.ID, r.At.UTC().Format(time.RFC3339))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// Rotation prints the result of a key rotation for each host.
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
