package bgpconfig

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// Status holds the sessions of one host, sorted by name.
type Status struct {
	Sessions []Session `json:"sessions"`
}

// Session is the state of the session with one peer.
type Session struct {
	Peer        string     `json:"peer"`
	Address     netip.Addr `json:"address"`
	ASN         uint32     `json:"asn"`
	LocalASN    uint32     `json:"localASN"`
	Source      netip.Addr `json:"source,omitzero"`
	Established bool       `json:"established"`
	// Since is when Established last changed.
	Since time.Time `json:"since"`
	// Fault and Message say why the session is down. They are empty during the first attempt.
	Fault   Fault  `json:"fault,omitempty"`
	Message string `json:"message,omitempty"`
	// Drops counts the established sessions that were lost.
	Drops uint64 `json:"drops"`
	// Authentication is "md5", "tcp-ao" or empty.
	Authentication string `json:"authentication,omitempty"`
	// Families and HoldSeconds are as negotiated.
	Families    []Family `json:"families,omitempty"`
	HoldSeconds int      `json:"holdSeconds,omitempty"`
	// Announced counts the prefixes that the peer has been sent.
	Announced int `json:"announced"`
	// Unsent says why some prefixes cannot be sent.
	Unsent string `json:"unsent,omitempty"`
	// BFD is "up", "init" or "down", and empty if it is off.
	BFD string `json:"bfd,omitempty"`
	// BFDDetectionMillis is how long the router waits for a packet of this host while BFD is up.
	BFDDetectionMillis int64 `json:"bfdDetectionMillis,omitempty"`
}

// Fault is the kind of reason why a session is down.
type Fault string

// The faults.
const (
	Unreachable   Fault = "Unreachable"
	NoAnswer      Fault = "NoAnswer"
	PortClosed    Fault = "PortClosed"
	WrongPassword Fault = "WrongPassword"
	WrongPeerASN  Fault = "WrongPeerASN"
	WrongLocalASN Fault = "WrongLocalASN"
	WrongHoldTime Fault = "WrongHoldTime"
	Rejected      Fault = "Rejected"
	Lost          Fault = "Lost"
	ProtocolError Fault = "ProtocolError"
	LocalError    Fault = "LocalError"
)

// Problem says what is wrong with the session and what to do, or is empty.
func (s Session) Problem() string {
	switch {
	case !s.Established && s.Message == "":
		return "connecting"
	case !s.Established:
		return s.Message
	case s.Unsent != "":
		return s.Unsent
	case s.BFD != "" && s.BFD != "up":
		return "BFD is not up, so the router notices the death of this host only after the hold time: turn BFD on for this neighbor on the router, " +
			"and allow UDP port 3784 (multihop: 4784) in both directions"
	}
	return ""
}

// Problems lists those of all sessions.
func (s Status) Problems() []string {
	var list []string
	for _, session := range s.Sessions {
		if problem := session.Problem(); problem != "" {
			list = append(list, fmt.Sprintf("BGP peer %s: %s", session.Peer, problem))
		}
	}
	return list
}

// Established reports whether any session is.
func (s Status) Established() bool {
	return slices.ContainsFunc(s.Sessions, func(s Session) bool { return s.Established })
}

// Route is a prefix that peers have been sent with the same attributes.
type Route struct {
	Prefix netip.Prefix `json:"prefix"`
	Peers  []string     `json:"peers"`
	Attributes
}
