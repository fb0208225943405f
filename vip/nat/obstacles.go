package nat

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/nfnetlink"
)

// Obstacle is a setting or a firewall rule that stands in the way of services.
type Obstacle struct {
	Message string `json:"message"`
	Fix     string `json:"fix"`
}

// enoughEntries hold 2,000 new connections a second, which the kernel remembers for two minutes.
const enoughEntries = 1 << 18

// SettingObstacles looks at the settings of connection tracking. It needs no capability.
func SettingObstacles() []Obstacle {
	return settingObstacles(func(key string) string { return sysctl("netfilter/nf_conntrack_" + key) })
}

func settingObstacles(value func(key string) string) []Obstacle {
	var list []Obstacle
	add := func(key string, want int, effect string) {
		list = append(list, Obstacle{
			fmt.Sprintf("net.netfilter.nf_conntrack_%s is %s: %s", key, value(key), effect),
			fmt.Sprintf("sysctl -w net.netfilter.nf_conntrack_%s=%d, and put it into /etc/sysctl.d to keep it", key, want),
		})
	}
	if value("tcp_loose") == "0" {
		add("tcp_loose", 1, "a failover cuts the connections that have not been copied yet")
	}
	if value("events") == "0" {
		add("events", 1, "new connections are copied to the other hosts seconds late")
	}
	used, _ := strconv.Atoi(value("count")) // both are missing until the module is loaded
	if most, _ := strconv.Atoi(value("max")); most > 0 && (most < enoughEntries || used > most/4*3) {
		add("max", max(2*most, 4*enoughEntries), fmt.Sprintf("%d entries are in use, and a full table drops new connections, also those of the proxy", used))
	}
	return list
}

// firewall is another table.
type firewall struct {
	family uint8
	name   string
}

// FirewallObstacles names the forward chains of other tables that drop by default, unless a rule of their table accepts translated
// connections. It sees iptables and ufw where they use nftables. The error wraps unix.EPERM without CAP_NET_ADMIN.
func FirewallObstacles() ([]Obstacle, error) {
	s, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer s.Close()
	list := func(kind uint16, each func(firewall, nfnetlink.Attributes)) error {
		return s.Do(nfnetlink.Message{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | kind, Flags: unix.NLM_F_DUMP}, func(m nfnetlink.Message) {
			if f := (firewall{m.Family, m.Attributes.At(tableAttribute).Text()}); f.name != TableName && familyName(f.family) != "" {
				each(f, m.Attributes)
			}
		})
	}
	type chain struct {
		firewall
		chain string
	}
	var hooked []chain
	drops, admits, ufw := map[chain]bool{}, map[firewall]bool{}, map[firewall]bool{}
	err = errors.Join(list(unix.NFT_MSG_GETCHAIN, func(f firewall, a nfnetlink.Attributes) {
		c := chain{f, a.At(unix.NFTA_CHAIN_NAME).Text()}
		ufw[f] = ufw[f] || strings.HasPrefix(c.chain, "ufw")
		if a.At(unix.NFTA_CHAIN_HOOK).At(unix.NFTA_HOOK_HOOKNUM).Number() == unix.NF_INET_FORWARD {
			hooked, drops[c] = append(hooked, c), a.At(unix.NFTA_CHAIN_POLICY).Number() == verdictDrop
		}
	}), list(unix.NFT_MSG_GETRULE, func(f firewall, a nfnetlink.Attributes) {
		c := chain{f, a.At(unix.NFTA_RULE_CHAIN).Text()}
		dropsAll, admitsOurs := judge(a.At(unix.NFTA_RULE_EXPRESSIONS))
		drops[c], admits[f] = drops[c] || dropsAll, admits[f] || admitsOurs
	}))
	if err != nil {
		return nil, fmt.Errorf("read the nftables rules: %w", err)
	}
	var found []Obstacle
	for _, c := range hooked {
		if !drops[c] || admits[c.firewall] {
			continue
		}
		place := familyName(c.family) + " " + c.name + " " + c.chain
		fix := fmt.Sprintf("nft insert rule %s ct mark and %#x != 0 accept, and add that rule to the firewall's configuration", place, conntrack.Mark)
		six := strings.TrimPrefix(familyName(c.family), "ip")
		if ufw[c.firewall] { // after the rules of 'ufw route', so that they keep their say
			fix = fmt.Sprintf("add '-A ufw%s-after-forward %s' before COMMIT in /etc/ufw/after%[1]s.rules, then run ufw reload", six, IPTablesRule)
		} else if c.chain == "FORWARD" && c.family != unix.NFPROTO_INET {
			fix = fmt.Sprintf("ip%stables -I FORWARD %s, and add that rule to the firewall's configuration", six, IPTablesRule)
		}
		found = append(found, Obstacle{"the firewall's chain " + place + " drops forwarded packets by default, and has no rule for those of TCP and UDP services", fix})
	}
	return found, nil
}

// IPTablesRule accepts the packets of services.
const IPTablesRule = "-m connmark --mark 0x10000000/0x10000000 -j ACCEPT"

// NF_DROP and NF_ACCEPT.
const verdictDrop, verdictAccept = 0, 1

// judge reports whether a rule drops all packets, and whether it accepts by our mark or by "ct status dnat", as firewalld does.
func judge(expressions nfnetlink.Attributes) (dropsAll, admitsOurs bool) {
	var conditional, drops, accepts, matches bool
	for _, e := range expressions.All {
		switch data := e.At(unix.NFTA_EXPR_DATA); e.At(unix.NFTA_EXPR_NAME).Text() {
		case "counter", "log":
		case "reject":
			drops = true
		case "target":
			drops = data.At(unix.NFTA_TARGET_NAME).Text() == "REJECT"
		case "immediate":
			code := data.At(unix.NFTA_IMMEDIATE_DATA).At(unix.NFTA_DATA_VERDICT).At(unix.NFTA_VERDICT_CODE)
			drops, accepts = code != nil && code.Number() == verdictDrop, code.Number() == verdictAccept
		case "ct":
			key := data.At(unix.NFTA_CT_KEY).Number()
			conditional, matches = true, matches || key == unix.NFT_CT_STATUS || key == unix.NFT_CT_MARK
		case "match":
			marked := bytes.HasPrefix(data.At(unix.NFTA_MATCH_INFO), binary.NativeEndian.AppendUint32(nil, conntrack.Mark))
			conditional, matches = true, matches || marked && data.At(unix.NFTA_MATCH_NAME).Text() == "connmark"
		default:
			conditional = true
		}
	}
	return drops && !conditional, accepts && matches
}
