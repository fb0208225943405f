package model

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// ErrPeerHost is wrapped by every error of ParsePeerHost.
var ErrPeerHost = errors.New("not a valid Host header")

// ParsePeerHost validates a Host header for requests to a backend (RFC 9110 section 7.2). It accepts an IPv4 address or a name of letters,
// digits, "-", "_" and ".", with an optional port. It returns s unchanged, because backends may compare the header byte by byte.
// Every error wraps ErrPeerHost and suggests a fix.
func ParsePeerHost(s string) (string, error) {
	name, port, hasPort := strings.Cut(s, ":")
	if hasPort {
		number, err := strconv.ParseUint(port, 10, 16)
		if err != nil || number == 0 {
			return "", fmt.Errorf("%w: %.40q is not a port; write 1 to 65535 behind the \":\"", ErrPeerHost, port)
		}
	}
	switch {
	case name == "":
		return "", fmt.Errorf("%w: the name is empty; write one such as shop.internal", ErrPeerHost)
	case len(s) > maxHostNameBytes:
		return "", fmt.Errorf("%w: %d bytes long, write at most %d", ErrPeerHost, len(s), maxHostNameBytes)
	}
	for label := range strings.SplitSeq(name, ".") {
		if label == "" {
			return "", fmt.Errorf("%w: %.80q: there is nothing before or behind a dot; write a name such as shop.internal", ErrPeerHost, s)
		}
	}
	for i := range len(name) {
		c := name[i]
		isSeparator := c == '-' || c == '_' || c == '.'
		if !isSeparator && !isASCIILetterOrDigit(c) {
			return "", fmt.Errorf("%w: %.80q holds %q; write letters, digits, \".\", \"-\" and \"_\" only", ErrPeerHost, s, name[i:i+1])
		}
	}
	return s, nil
}
