package services

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// PortMaps names the ConfigMaps tcp-services and udp-services of ingress-nginx, which map ports to Services, as in "5432": "shop/db:5432".
// If the Name in TCP or UDP is empty, that ConfigMap is not configured.
type PortMaps struct {
	TCP snapshot.Key `json:"TCP"`
	UDP snapshot.Key `json:"UDP"`
	// Classes has further pairs of ConfigMaps, whose ports are served only on the addresses of one Ingress class. No ConfigMap occurs in two
	// pairs, but a pair may name the same ConfigMap for TCP and UDP.
	Classes []ClassPortMaps `json:"Classes,omitempty"`
}

// ClassPortMaps names the ConfigMaps tcp-services and udp-services of one Ingress class.
type ClassPortMaps struct {
	Class model.ClassName `json:"Class"`
	TCP   snapshot.Key    `json:"TCP"`
	UDP   snapshot.Key    `json:"UDP"`
}

func (PortMaps) Kind() string { return "ConfigMap" }

func (p PortMaps) keys() []snapshot.Key {
	keys := []snapshot.Key{p.TCP, p.UDP}
	for _, class := range p.Classes {
		keys = append(keys, class.TCP, class.UDP)
	}
	keys = slices.Compact(keys) // Duplicates come from one pair, so they are adjacent.
	return slices.DeleteFunc(keys, func(k snapshot.Key) bool { return k.Name == "" })
}

func (p PortMaps) pairOf(key snapshot.Key) ClassPortMaps {
	for _, class := range p.Classes {
		if class.TCP == key || class.UDP == key {
			return class
		}
	}
	return ClassPortMaps{TCP: p.TCP, UDP: p.UDP}
}

func (p PortMaps) NewReader() claim.Reader {
	return &portReader{PortMaps: p, previous: map[snapshot.Key]*snapshot.ConfigMap{}, lastGood: map[snapshot.Key]*snapshot.ConfigMap{}}
}

type portReader struct {
	PortMaps
	previous map[snapshot.Key]*snapshot.ConfigMap // each ConfigMap as of the previous Read; nil if it was missing
	// lastGood holds the last valid value of each entry, so that a mistake neither closes that entry's port nor blocks the other entries.
	lastGood map[snapshot.Key]*snapshot.ConfigMap
}

func (r *portReader) Read(s *snapshot.Snapshot, onChange func(claim.Key, *claim.Claim)) (ownersChanged bool) {
	for _, key := range r.keys() {
		next := s.ConfigMap(key)
		last, seen := r.previous[key]
		r.previous[key] = next
		if seen && next == last {
			continue
		}
		if next != nil {
			onChange(claim.Key{Kind: r.Kind(), Key: key}, r.claimOf(next))
			continue
		}
		// The ConfigMap does not exist, so its ports close.
		delete(r.lastGood, key)
		c := r.emptyClaim(&snapshot.Meta{Key: key})
		c.Problems = append(c.Problems,
			c.Warning("", problem.InvalidConfigMap, "it does not exist; create it, or remove it from compat.ingressNginx"))
		onChange(claim.Key{Kind: r.Kind(), Key: key}, c)
	}
	return false
}

// Owns is always true, because the configuration names these ConfigMaps explicitly.
func (*portReader) Owns(_, _ *claim.Claim) (bool, []problem.Problem) { return true, nil }

func (r *portReader) Keep(_ []*claim.Claim, into *snapshot.Kept) {
	into.PortMaps = slices.SortedFunc(maps.Values(r.lastGood), func(a, b *snapshot.ConfigMap) int { return a.Compare(b.Key) })
}

// Restore returns no claims, because the next Read makes them.
func (r *portReader) Restore(kept snapshot.Kept) []*claim.Claim {
	for _, c := range kept.PortMaps {
		if c != nil && slices.Contains(r.keys(), c.Key) {
			r.lastGood[c.Key] = c
		}
	}
	return nil
}

func (r *portReader) emptyClaim(meta *snapshot.Meta) *claim.Claim {
	return &claim.Claim{Kind: r.Kind(), Meta: meta, Object: object{plural: "ConfigMaps", portsField: "data"}}
}

func (r *portReader) claimOf(in *snapshot.ConfigMap) *claim.Claim {
	c := r.emptyClaim(&in.Meta)
	data := in.Data
	var lastGoodData map[string]string
	if lastGood := r.lastGood[in.Key]; lastGood != nil {
		lastGoodData = lastGood.Data
	}
	// If the ConfigMap as a whole could not be loaded, keep all previous entries.
	if in.TooLarge || in.Unreadable != "" {
		data = lastGoodData
		reason := cmp.Or(in.Unreadable, "it is too large; write at most 64 KiB")
		p := c.Problem("", problem.InvalidConfigMap, reason).UntilThen(problem.LastGood, "its ports stay as they were")
		c.Problems = append(c.Problems, p)
	}
	servedEntries := map[string]string{} // These become the next lastGood.
	for _, port := range slices.Sorted(maps.Keys(data)) {
		stream, err := parseEntry(port, data[port])
		if err == nil {
			servedEntries[port] = data[port]
			r.addStream(c, stream)
			continue
		}
		p := c.Problem(stream.Field, problem.InvalidConfigMap, err.Error()).WithEffect(problem.LeftOut)
		lastGoodStream, lastGoodErr := parseEntry(port, lastGoodData[port])
		if lastGoodErr != nil { // The entry has never been valid, so its port is left out.
			c.Problems = append(c.Problems, p)
			continue
		}
		c.Problems = append(c.Problems, p.UntilThen(problem.LastGood, "its last good value holds"))
		servedEntries[port] = lastGoodData[port]
		r.addStream(c, lastGoodStream)
	}
	r.lastGood[in.Key] = &snapshot.ConfigMap{Key: in.Key, Data: servedEntries}
	return c
}

func (r *portReader) addStream(c *claim.Claim, stream claim.Stream) {
	pair := r.pairOf(c.Meta.Key)
	stream.Class = pair.Class
	isTCP, isUDP := c.Meta.Key == pair.TCP, c.Meta.Key == pair.UDP
	usesProxyProtocol := stream.Options != (claim.StreamOptions{}) // parseEntry sets no other options
	if usesProxyProtocol && !isTCP {
		c.Problems = append(c.Problems, c.Warning(stream.Field, problem.InvalidConfigMap, "PROXY has no effect for UDP; remove it"))
	}
	if isTCP {
		stream.Transport = model.TCP
		c.Streams = append(c.Streams, stream)
	}
	if isUDP {
		stream.Transport = model.UDP
		stream.Options = claim.StreamOptions{}
		c.Streams = append(c.Streams, stream)
	}
}

// entryForm matches values such as "shop/db:5432" and "shop/db:sql::PROXY".
var entryForm = lazyregexp.New(`^([a-z0-9-]{1,63})/([a-z0-9.-]{1,253}):([a-z0-9-]{1,63})` +
	`(?i:` +
	`:(PROXY)?` +
	`(?::(PROXY)?)?` +
	`)?$`)

// parseEntry parses a value of the form "namespace/service:port[:PROXY[:PROXY]]". The first PROXY accepts the PROXY protocol from clients,
// and the second sends it to the backend. The result's Field, which names the entry in messages, is set even after an error.
func parseEntry(key, value string) (claim.Stream, error) {
	s := claim.Stream{Field: "data[" + key + "]", On: claim.OnListeners, RequiresEndpoints: true}
	port, err := strconv.ParseUint(key, 10, 16)
	if err != nil || port == 0 {
		return s, fmt.Errorf("%s is not a port; write a number from 1 to 65535", problem.Quote(key))
	}
	parts := entryForm.FindStringSubmatch(strings.TrimSpace(value))
	if parts == nil {
		return s, fmt.Errorf("%s is invalid; write namespace/service:port, followed by :PROXY to accept the PROXY protocol, ::PROXY to send it, "+
			"or :PROXY:PROXY for both", problem.Quote(value))
	}
	namespace, service, servicePort, acceptProxy, sendProxy := parts[1], parts[2], parts[3], parts[4], parts[5]
	s.Port = uint16(port)
	s.Namespace = namespace
	s.Backend.Service = service
	if number, err := strconv.ParseUint(servicePort, 10, 16); err == nil {
		s.Backend.PortNumber = uint16(number)
	} else {
		s.Backend.PortName = servicePort
	}
	s.Options.AcceptProxy = acceptProxy != ""
	if sendProxy != "" {
		s.Options.SendProxy = 1 // the PROXY protocol version
	}
	return s, nil
}
