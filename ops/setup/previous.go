package setup

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"reflect"
	"slices"
	"strings"

	"headgate/config"
	"headgate/gateway/redact"
	"headgate/group/gossip"
	"headgate/internal/lazyregexp"
)

// Previous is the configuration that --force replaces. The zero value stands for a host that has none.
type Previous struct {
	config      config.Config
	keys        []string // those that the file sets
	invalidKeys []string
	unreadable  bool
	leavesGroup bool
}

var addressKeyPattern = lazyregexp.New(`(?m)^[^#\n]*\b(controlPlane|pools|metallbNamespace):`)

// ReadPrevious reads the file that is about to be replaced. It accepts mistakes, unless they hide addresses that may have to be kept.
func ReadPrevious(path string) (Previous, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Previous{}, nil
	} else if err != nil {
		return Previous{}, err
	}
	c, keys, invalid, err := config.Salvage(path)
	if err != nil && addressKeyPattern.Match(text) {
		return Previous{}, fmt.Errorf("%w\ncorrect the file to keep its control plane's VIP and address pools, or delete it to drop them", err)
	}
	return Previous{config: c, keys: keys, invalidKeys: invalid, unreadable: err != nil}, nil
}

// ForInit decides whether the host leaves its group. init keeps the secret, so only another name does that. group is "" without --group.
func (p Previous) ForInit(group string) Previous {
	p.leavesGroup = group != "" && group != p.config.Gossip.Cluster
	return p
}

// ForJoin decides whether the host leaves its group. The name alone cannot tell, because most groups have the default one. Neither can the
// secret, because join also repairs an outdated one.
func (p Previous) ForJoin(join Join, ownAddress string) Previous {
	joined := config.Default()
	join.applyTo(&joined)
	secrets, _ := gossip.ReadSecretFile(p.config.Gossip.KeyFile) // an unreadable secret matches none
	sameSecret := slices.ContainsFunc(secrets, func(s gossip.Secret) bool { return s.ID() == join.Secret.ID() })
	sharesMember := slices.ContainsFunc(join.Peers, func(member string) bool {
		return member != ownAddress && slices.Contains(p.config.Gossip.Peers, member)
	})
	sharesVIP := slices.ContainsFunc(addressesToPublish(joined.VIP), func(vip string) bool {
		return slices.Contains(addressesToPublish(p.config.VIP), vip)
	})
	sameHosts := sameSecret || sharesMember && sharesVIP
	p.leavesGroup = join.Cluster != p.config.Gossip.Cluster || !sameHosts
	return p
}

func (p Previous) keepsAddresses() bool {
	return !p.leavesGroup && (p.config.VIP.ControlPlane.Enabled() || p.config.LoadBalancer.HasPools())
}

// keepMembership fills in what init's options leave out. A host that kept addresses but lost its group would claim them beside their owner.
func (p Previous) keepMembership(c *config.Config, a Answers) {
	if !p.keepsAddresses() {
		return
	}
	old := p.config.Gossip
	c.Gossip.Cluster, c.Gossip.KeyFile, c.Gossip.Listen, c.Gossip.MTU = old.Cluster, old.KeyFile, old.Listen, old.MTU
	c.VIP.Listen = p.config.VIP.Listen
	if len(a.Peers) == 0 {
		c.Gossip.Peers = withoutDuplicates(slices.Concat(old.Peers, c.Gossip.Peers))
	}
}

func (p Previous) keepAddresses(c *config.Config) {
	if !p.keepsAddresses() {
		return
	}
	if !c.VIP.ControlPlane.Enabled() {
		c.VIP.ControlPlane = p.config.VIP.ControlPlane
	}
	if p.config.LoadBalancer.HasPools() {
		onHosts := c.LoadBalancer.OnHosts // It is not kept, because the published addresses are not.
		c.LoadBalancer = p.config.LoadBalancer
		c.LoadBalancer.OnHosts = onHosts
	}
	c.VIP.Interface = cmp.Or(c.VIP.Interface, p.config.VIP.Interface)
	if len(c.BGP.Peers) == 0 {
		c.BGP = p.config.BGP
	}
}

// Describe returns a line for each setting that next drops or changes, and for the addresses that it keeps. It hides secrets.
func (p Previous) Describe(next config.Config) (lines []string) {
	if p.unreadable {
		return []string{"dropped all settings of the old file, because it cannot be parsed"}
	}
	if p.leavesGroup && p.config.UsesVIPs() {
		lines = append(lines, fmt.Sprintf("this host moves to another group, and keeps no address of its old group %s", p.config.Gossip.Cluster))
	}
	for _, key := range p.invalidKeys {
		lines = append(lines, fmt.Sprintf("dropped the invalid setting %q", key))
	}
	changes := p.config.Changes(next)
	for _, key := range p.keys {
		setting := key + ": " + formatValue(p.config, key)
		changed := slices.ContainsFunc(changes, func(k config.Key) bool { return k.Name == key })
		switch {
		case changed && next.IsSetByAdmin(key):
			lines = append(lines, "changed "+setting+" to "+formatValue(next, key))
		case changed:
			lines = append(lines, "dropped "+setting)
		case key == "vip.controlPlane.address" || key == "loadBalancer.pools":
			lines = append(lines, "kept "+setting)
		}
	}
	return lines
}

func formatValue(c config.Config, key string) string {
	value := c.RedactedValue(key, redact.Blank)
	if pools, ok := value.([]config.Pool); ok {
		var texts []string
		for _, pool := range pools {
			texts = append(texts, pool.Name+" "+config.QuoteList(pool.Addresses))
		}
		return cmp.Or(strings.Join(texts, ", "), "[]")
	}
	if text, err := json.Marshal(value); err == nil && reflect.ValueOf(value).Kind() == reflect.Slice {
		return string(text)
	}
	return fmt.Sprint(value)
}
