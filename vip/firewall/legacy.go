package firewall

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// readLegacy asks iptables-legacy-save for the table "filter", but only if the kernel has it: asking would create it.
func readLegacy(ctx context.Context, family string) (Chains, error) {
	names, _ := os.ReadFile("/proc/thread-self/net/" + family + "_tables_names") // missing without the module
	if !slices.Contains(strings.Fields(string(names)), "filter") {
		return nil, nil
	}
	t := &table{family: family, name: "filter", program: legacy}
	path, err := exec.LookPath(t.iptables() + "-save")
	if err != nil { // root's PATH often lacks this folder after su
		path = "/usr/sbin/" + t.iptables() + "-save"
	}
	text, err := exec.CommandContext(ctx, path, "-t", "filter").Output()
	if err != nil {
		return nil, fmt.Errorf("run %s: %w", path, err)
	}
	chains := Chains{{table: t, name: "INPUT", hook: Input}, {table: t, name: "FORWARD", hook: Forward}, {table: t, name: "OUTPUT", hook: Output}}
	for line := range strings.Lines(string(text)) {
		switch words := strings.Fields(line); {
		case len(words) < 2:
		case words[0] == "-A":
			chains.note(t, words[1], parseArguments(words[2:]))
		case strings.HasPrefix(words[0], ":"): // a chain and its policy
			t.recognize(words[0][1:])
			chains.note(t, words[0][1:], rule{drops: words[1] == "DROP"})
		}
	}
	return chains, nil
}

func parseArguments(words []string) rule {
	has := func(parts ...string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(" "+strings.Join(words, " ")+" ", " "+part+" ") })
	}
	return rule{
		drops: has("-j DROP", "-j REJECT"), accepts: has("-j ACCEPT"), conditional: slices.Index(words, "-j") != 0,
		ports: has("--dport", "--dports"), addresses: has("-s", "-d", "--match-set"), ours: has(iptablesMarkMatch()),
	}
}
