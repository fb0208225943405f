// Package clients names the addresses, networks, user agents and paths that cause the most load, from requests that the nginx workers
// have sampled. The samples are personal data, and a path can be a secret, so they stay in memory and are dropped after ten minutes.
package clients

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"unique"
)

const (
	// These limits repeat those of the workers, because escaping makes a text longer.
	maxAgentBytes, maxPathBytes = 256, 128
	// maxPodSeconds keeps the end of a stream that was open for hours from filling the view of one minute.
	maxPodSeconds = 60
)

// sample is one request, which stands for weight requests like it.
type sample struct {
	address    netip.Addr // invalid for a client on a Unix socket
	agent      unique.Handle[string]
	path       string
	weight     float32
	podSeconds float32
}

// recordHead is the struct Record of lua/headgate/telemetry/client_samples.lua.
type recordHead struct {
	Second                                          uint32 // Unix time
	Probability, PodSeconds                         float32
	LabelBytes, AddressBytes, AgentBytes, PathBytes uint16
}

// decodeSamples stops at a truncated record. The label is valid only during the call of visit.
func decodeSamples(report []byte, visit func(second uint32, label []byte, s sample)) {
	rest := bytes.NewBuffer(report)
	var head recordHead
	for binary.Read(rest, binary.NativeEndian, &head) == nil {
		if rest.Len() < int(head.LabelBytes)+int(head.AddressBytes)+int(head.AgentBytes)+int(head.PathBytes) {
			return
		}
		label := rest.Next(int(head.LabelBytes))
		address, _ := netip.ParseAddr(string(rest.Next(int(head.AddressBytes))))
		agent := escape(rest.Next(int(head.AgentBytes)), maxAgentBytes)
		path := escape(rest.Next(int(head.PathBytes)), maxPathBytes)
		if head.Probability > 0 {
			visit(head.Second, label, sample{
				address: address.Unmap(), agent: unique.Make(agent), path: path,
				weight: 1 / head.Probability, podSeconds: min(head.PodSeconds, maxPodSeconds),
			})
		}
	}
}

// escape writes all but printable ASCII as \xNN, like nginx's logs, so that no reader meets a control or direction character.
func escape(text []byte, maxBytes int) string {
	var escaped strings.Builder
	escaped.Grow(min(len(text), maxBytes))
	for _, c := range text {
		switch {
		case escaped.Len() >= maxBytes:
			return escaped.String()
		case c < ' ' || c > '~':
			fmt.Fprintf(&escaped, `\x%02X`, c)
		default:
			escaped.WriteByte(c)
		}
	}
	return escaped.String()
}

// A single IPv6 machine can use any address of its /64.
func (s sample) addressName() string {
	if s.address.Is4() {
		return s.address.String()
	}
	return s.prefixName(0, 64)
}

func (s sample) networkName() string { return s.prefixName(24, 48) }

func (s sample) prefixName(bitsOfIPv4, bitsOfIPv6 int) string {
	if !s.address.IsValid() {
		return ""
	}
	bits := bitsOfIPv6
	if s.address.Is4() {
		bits = bitsOfIPv4
	}
	return netip.PrefixFrom(s.address, bits).Masked().String()
}

// firstSegment shortens "/hooks/secret" to "/hooks/…". Applications may also take a backslash or an encoded character for a separator,
// so a segment ends at each of these.
func firstSegment(path string) string {
	if len(path) < 2 {
		return path
	}
	end := 1 + strings.IndexAny(path[1:], `/\%`)
	switch {
	case end == 0 || path[end:] == "/":
		return path
	case path[end] == '/':
		return path[:end] + "/…"
	}
	return path[:end] + "…"
}
