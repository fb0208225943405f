package setup

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"

	"headgate/config"
	"headgate/group/gossip"
	"headgate/internal/lazyregexp"
)

// Join is the content of a join string. A join string is a token that the administrator copies from an existing host and passes to
// `headgate join` on a new host. It holds the settings that all hosts of the group share, including their secret.
type Join struct {
	Cluster string // the name of the group of hosts
	// Peers are the addresses of the group's hosts, as in the setting gossip.members.
	Peers []string
	// The join string omits the network interface of the VIPs, which differs per host.
	Addresses           []string
	VIPGroups           []config.VIPGroup
	GossipPort, VIPPort uint16
	MTU                 int // gossip.mtu, in bytes
	DirectReturn        bool
	// HostAddresses is publish.hosts. OnHosts is loadBalancer.onHosts, which needs it.
	HostAddresses []string
	OnHosts       bool
	Secret        gossip.Secret
	BGP           config.BGP
	ControlPlane  *config.ControlPlane // nil unless the hosts balance the Kubernetes API servers
}

// A join string has the form "headgate-join-VERSION.PAYLOAD.CHECKSUM". The payload is JSON in base64url (RFC 4648 section 5). The
// checksum is the start of the hexadecimal SHA-256 of the text before the last dot. No character needs quoting in a shell.
const (
	joinPrefix    = "headgate-join-"
	joinVersion   = "1"
	checksumChars = 16
	maxJoinBytes  = 16 << 10
	maxPeers      = 64
)

// joinPayload is the JSON in a join string of version 1. The parser rejects unknown fields, so an older release rejects a string that
// uses a feature which it lacks.
type joinPayload struct {
	Cluster       string               `json:"cluster"`
	Peers         []string             `json:"peers"`
	Addresses     []string             `json:"addresses,omitempty"`
	Groups        []payloadVIPGroup    `json:"groups,omitempty"`
	GossipPort    uint16               `json:"gossipPort"`
	VIPPort       uint16               `json:"vipPort"`
	MTU           int                  `json:"mtu"`
	Secret        string               `json:"secret"`
	DirectReturn  bool                 `json:"directReturn,omitempty"`
	HostAddresses []string             `json:"hostAddresses,omitempty"`
	OnHosts       bool                 `json:"onHosts,omitempty"`
	BGP           *config.BGP          `json:"bgp,omitempty"`
	ControlPlane  *config.ControlPlane `json:"controlPlane,omitempty"`
}

type payloadVIPGroup struct {
	Name      string   `json:"name"`
	Addresses []string `json:"addresses"`
}

// Reveal returns the join string. Treat it like a password, because it contains the group's secret unencrypted.
func (j Join) Reveal() string {
	payload := joinPayload{
		Cluster: j.Cluster, Peers: j.Peers, Addresses: j.Addresses, GossipPort: j.GossipPort, VIPPort: j.VIPPort,
		MTU: j.MTU, DirectReturn: j.DirectReturn, Secret: j.Secret.Reveal(), BGP: bgpForJoinString(j.BGP), ControlPlane: j.ControlPlane,
		HostAddresses: j.HostAddresses, OnHosts: j.OnHosts,
	}
	for _, g := range j.VIPGroups {
		payload.Groups = append(payload.Groups, payloadVIPGroup{Name: g.Name, Addresses: g.Addresses})
	}
	payloadJSON, err := json.Marshal(payload)
	if err != nil {
		panic(err) // encoding strings and numbers cannot fail
	}
	head := joinPrefix + joinVersion + "." + base64.RawURLEncoding.EncodeToString(payloadJSON)
	return head + "." + checksum(head)
}

func checksum(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])[:checksumChars]
}

// String hides the secret, in case a Join is printed by accident.
func (j Join) String() string { return "join of " + j.Cluster + " [redacted]" }

// GoString hides the secret from the %#v format.
func (j Join) GoString() string { return j.String() }

// ErrJoin is wrapped by all errors of ParseJoin. These errors never quote text that could be the secret.
var ErrJoin = errors.New("the join string cannot be used")

var joinPattern = lazyregexp.New(`^headgate-join-([0-9]{1,6})\.([A-Za-z0-9_-]+)\.([0-9a-f]+)$`)

// ParseJoin parses and validates the result of Reveal. It ignores white space, because terminals wrap long lines.
func ParseJoin(text string) (Join, error) {
	j, err := parseJoin(text)
	if err != nil {
		return Join{}, fmt.Errorf("%w: %w", ErrJoin, err)
	}
	return j, nil
}

func parseJoin(text string) (Join, error) {
	if len(text) > maxJoinBytes {
		return Join{}, fmt.Errorf("it has %d characters, but the limit is %d: copy only what 'headgate join --show' printed",
			len(text), maxJoinBytes)
	}
	text = strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) {
			return -1
		}
		return r
	}, text)
	if !strings.HasPrefix(text, joinPrefix) {
		return Join{},
			errors.New("it does not begin with " + joinPrefix + ": copy what 'headgate init' or 'headgate join --show' printed on another host")
	}
	parts := joinPattern.FindStringSubmatch(text)
	if parts == nil {
		return Join{}, errors.New("it is damaged: copy it whole, from " + joinPrefix + " to its last digit")
	}
	version, payload, sum := parts[1], parts[2], parts[3]
	if version != joinVersion {
		return Join{}, fmt.Errorf("it is of version %s, and this headgate reads version %s: install the same version on all hosts",
			version, joinVersion)
	}
	if checksum(joinPrefix+joinVersion+"."+payload) != sum {
		return Join{}, errors.New("its checksum does not match: a part is missing or changed; copy it again, whole")
	}
	return decodeJoinPayload(payload)
}

func decodeJoinPayload(payload string) (Join, error) {
	raw, err := base64.RawURLEncoding.Strict().DecodeString(payload)
	if err != nil {
		return Join{}, errors.New("it is not valid base64: copy it again, whole")
	}
	var p joinPayload
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&p); err != nil {
		return Join{}, errors.New("its content is invalid: create it again with 'headgate join --show'")
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return Join{}, errors.New("it has trailing data: create it again with 'headgate join --show'")
	}
	return p.toJoin()
}

func (p joinPayload) toJoin() (Join, error) {
	secret, err := gossip.ParseSecret(p.Secret)
	if err != nil {
		return Join{}, errors.New("there is no secret in it: create it again with 'headgate join --show'")
	}
	if len(p.Peers) == 0 || len(p.Peers) > maxPeers {
		return Join{}, fmt.Errorf("it names %d hosts, but must name 1 to %d", len(p.Peers), maxPeers)
	}
	if p.GossipPort == 0 || p.VIPPort == 0 {
		return Join{}, errors.New("it lacks the ports: create it again with 'headgate join --show'")
	}
	j := Join{
		Cluster: p.Cluster, Peers: p.Peers, Addresses: p.Addresses, GossipPort: p.GossipPort, VIPPort: p.VIPPort,
		MTU: p.MTU, DirectReturn: p.DirectReturn, Secret: secret, ControlPlane: p.ControlPlane,
		HostAddresses: p.HostAddresses, OnHosts: p.OnHosts,
	}
	if p.BGP != nil {
		j.BGP = *p.BGP
	}
	for _, g := range p.Groups {
		j.VIPGroups = append(j.VIPGroups, config.VIPGroup{Name: g.Name, Addresses: g.Addresses})
	}
	c := config.Default()
	c.VIP.Interface = "eth0" // a placeholder: validation needs an interface, and the join string has none
	j.applyTo(&c)
	if err := flattenErrors(c.Check()); err != nil {
		return Join{}, err
	}
	return j, nil
}

func (j Join) applyTo(c *config.Config) {
	c.Gossip.Cluster = j.Cluster
	c.Gossip.Peers = j.Peers
	c.Gossip.MTU = j.MTU
	c.Gossip.Listen = withPort(c.Gossip.Listen, j.GossipPort)
	c.VIP.Addresses = j.Addresses
	c.VIP.Groups = j.VIPGroups
	c.VIP = WithControlPlane(c.VIP, j.ControlPlane)
	c.BGP = j.BGP
	c.VIP.Listen = withPort(c.VIP.Listen, j.VIPPort)
	c.LoadBalancer.DirectReturn = j.DirectReturn
	c.Publish.Hosts = j.HostAddresses
	c.LoadBalancer.OnHosts = j.OnHosts
}

// JoinFromConfig extracts the content of the join string from a host's configuration and secret.
func JoinFromConfig(c config.Config, secret gossip.Secret) Join {
	j := Join{
		Cluster: c.Gossip.Cluster, Peers: c.Gossip.Peers, Addresses: c.VIP.Addresses, VIPGroups: c.VIP.Groups,
		GossipPort: c.Gossip.Listen.Port(), VIPPort: c.VIP.Listen.Port(), MTU: c.Gossip.MTU, DirectReturn: c.LoadBalancer.DirectReturn,
		Secret: secret,
		BGP:    c.BGP,

		HostAddresses: c.Publish.Hosts, OnHosts: c.LoadBalancer.OnHosts && len(c.Publish.Hosts) > 0,
	}
	if c.VIP.ControlPlane.Enabled() {
		j.ControlPlane = &c.VIP.ControlPlane
	}
	return j
}
