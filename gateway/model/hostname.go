package model

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"headgate/internal/lazyregexp"
)

// AnyHost is the catch-all host, which serves every name that matches no other host.
const AnyHost HostName = ""

// ErrHostName is wrapped by every error of ParseHostName.
var ErrHostName = errors.New("not a hostname")

// The limits of a DNS name in its text form (RFC 1035 section 2.3.4, RFC 1123 section 2.1).
const (
	maxHostNameBytes  = 253
	maxHostLabelBytes = 63
)

// ParseHostName reads a DNS name (RFC 1123 section 2.1), a one-label wildcard such as
// "*.example.org", or "" for any host. Upper case becomes lower case. Addresses, ports, trailing dots
// and underscores are refused: no client could be routed by them, and none may reach nginx.
// Every error wraps ErrHostName and says what to write instead.
func ParseHostName(s string) (HostName, error) {
	if s == "" {
		return AnyHost, nil
	}
	if len(s) > maxHostNameBytes {
		return "", fmt.Errorf("%w: %d bytes long, write at most %d", ErrHostName, len(s), maxHostNameBytes)
	}
	if _, err := netip.ParseAddr(s); err == nil {
		return "", fmt.Errorf("%w: %q is an address; write a DNS name, or leave the host out", ErrHostName, s)
	}
	name := asciiLower(s)
	withoutWildcard := strings.TrimPrefix(name, "*.")
	if strings.Contains(withoutWildcard, "*") {
		return "", fmt.Errorf("%w: %q: a wildcard stands for the whole first label; write \"*.example.org\"", ErrHostName, s)
	}
	if strings.HasSuffix(withoutWildcard, ".") {
		return "", fmt.Errorf("%w: %q: write it without the dot at the end", ErrHostName, s)
	}
	if strings.Contains(withoutWildcard, ":") {
		return "", fmt.Errorf("%w: %q: write the name alone, without a port or a scheme", ErrHostName, s)
	}
	for label := range strings.SplitSeq(withoutWildcard, ".") {
		if err := checkHostLabel(label); err != nil {
			return "", fmt.Errorf("%w: %q: %w", ErrHostName, s, err)
		}
	}
	return HostName(name), nil
}

func checkHostLabel(label string) error {
	switch {
	case label == "":
		return errors.New("a label is empty; write a name such as shop.example.org, with something before and behind each dot")
	case len(label) > maxHostLabelBytes:
		return fmt.Errorf("the label %q has %d bytes, write at most %d", label, len(label), maxHostLabelBytes)
	case label[0] == '-' || label[len(label)-1] == '-':
		return fmt.Errorf("the label %q begins or ends with \"-\"; write it without", label)
	}
	for i := range len(label) {
		c := label[i]
		isDigit := c >= '0' && c <= '9'
		isLetter := c >= 'a' && c <= 'z'
		if !isDigit && !isLetter && c != '-' {
			return fmt.Errorf("the label %q holds %q; write letters, digits and \"-\" only", label, label[i:i+1])
		}
	}
	return nil
}

// asciiLower converts only A–Z to lower case. Unicode's rules could turn a different name into an ASCII one: they map the Kelvin sign to
// "k".
func asciiLower(s string) string {
	i := strings.IndexFunc(s, func(r rune) bool { return r >= 'A' && r <= 'Z' })
	if i < 0 {
		return s
	}
	b := []byte(s)
	for ; i < len(b); i++ {
		if b[i] >= 'A' && b[i] <= 'Z' {
			b[i] += 'a' - 'A'
		}
	}
	return string(b)
}

func (h HostName) Wildcard() bool { return strings.HasPrefix(string(h), "*.") }

// Wider returns the next less specific hostname of Gateway API: *.example.com for a.example.com, then *.com, and then AnyHost.
func (h HostName) Wider() HostName {
	if _, rest, found := strings.Cut(strings.TrimPrefix(string(h), "*."), "."); found {
		return HostName("*." + rest)
	}
	return AnyHost
}

func (h HostName) Covers(name string) bool {
	switch {
	case h == AnyHost:
		return true
	case h.Wildcard():
		firstLabel, parentDomain, found := strings.Cut(name, ".")
		startsWithLabel := found && firstLabel != "" && firstLabel != "*"
		return startsWithLabel && parentDomain == strings.TrimPrefix(string(h), "*.")
	}
	return string(h) == name
}

func (h HostName) String() string {
	if h == AnyHost {
		return "(any host)"
	}
	return string(h)
}

var sloppyHostName = lazyregexp.New(`^[^\w*]*` +
	`(?:\w+://)?` +
	`((?:\*\.)?[\w.-]*\w)\.?` +
	`(?::\d*)?` +
	`(?:/.*)?` +
	`[^\w*]*$`)

// GuessHostName guesses the intended name in a text that ParseHostName rejects, such as "https://shop.example/".
// Use the result only to block requests (fail closed), never to serve them.
func GuessHostName(text string) (HostName, bool) {
	found := sloppyHostName.FindStringSubmatch(text)
	if found == nil {
		return "", false
	}
	name, err := ParseHostName(found[1])
	return name, err == nil
}
