package keepalived

import (
	"bytes"
	"fmt"
	"time"

	"headgate/config"
)

// origins[i] names the vrrp_instances from which the i-th VIP group was made, and becomes a comment above that group.
func renderYAML(c config.Config, origins []string) []byte {
	var b bytes.Buffer
	defaults := config.Default()
	b.WriteString("# Imported from keepalived by 'headgate migrate keepalived': the sections gossip and vip of headgate.yaml.\n\ngossip:\n")
	if len(c.Gossip.Peers) == 0 {
		b.WriteString("  # List the addresses of all hosts, including this one. Otherwise this host has no failover.\n")
	} else {
		b.WriteString("  # All hosts, including this one, so that the list is the same on every host.\n")
	}
	fmt.Fprintf(&b, "  members: %s\n", config.QuoteList(c.Gossip.Peers))
	fmt.Fprintf(&b, "  # Replaces auth_pass. Create it with 'headgate gossip genkey --out %s', and copy it to all hosts.\n  keyFile: %s\n",
		c.Gossip.KeyFile, config.Quote(c.Gossip.KeyFile))
	if c.Gossip.Listen != defaults.Gossip.Listen {
		fmt.Fprintf(&b, "  listen: %s\n", config.Quote(c.Gossip.Listen.String()))
	}
	v := c.VIP
	b.WriteString("\nvip:\n")
	if v.Interface != "" {
		fmt.Fprintf(&b, "  interface: %s\n", config.Quote(v.Interface))
	}
	if v.Priority != defaults.VIP.Priority {
		fmt.Fprintf(&b, "  priority: %d\n", v.Priority)
	}
	if v.NoPreempt {
		b.WriteString("  nopreempt: true\n")
	}
	if v.PreemptDelay != defaults.VIP.PreemptDelay {
		fmt.Fprintf(&b, "  preemptDelay: %s\n", config.Quote(time.Duration(v.PreemptDelay).String()))
	}
	if v.Listen != defaults.VIP.Listen {
		fmt.Fprintf(&b, "  listen: %s\n", config.Quote(v.Listen.String()))
	}
	if len(v.Notify) > 0 {
		fmt.Fprintf(&b, "  notify: %s\n", config.QuoteList(v.Notify))
	}
	b.WriteString("  groups:\n")
	for i, g := range v.Groups {
		fmt.Fprintf(&b, "    # %s\n    - name: %s\n", origins[i], config.Quote(g.Name))
		writeGroup(&b, g)
	}
	return b.Bytes()
}

func writeGroup(b *bytes.Buffer, g config.VIPGroup) {
	if g.Interface != "" {
		fmt.Fprintf(b, "      interface: %s\n", config.Quote(g.Interface))
	}
	if g.Priority != 0 {
		fmt.Fprintf(b, "      priority: %d\n", g.Priority)
	}
	if g.NoPreempt {
		b.WriteString("      nopreempt: true\n")
	}
	if g.PreemptDelay != 0 {
		fmt.Fprintf(b, "      preemptDelay: %s\n", config.Quote(time.Duration(g.PreemptDelay).String()))
	}
	if len(g.Addresses) == 1 {
		fmt.Fprintf(b, "      addresses: %s\n", config.QuoteList(g.Addresses))
		return
	}
	b.WriteString("      addresses:\n")
	for _, a := range g.Addresses {
		fmt.Fprintf(b, "        - %s\n", config.Quote(a))
	}
}
