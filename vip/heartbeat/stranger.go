package heartbeat

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

// RejectedSender is a source of heartbeat packets that this host has rejected, for example because they were signed with another key.
type Stranger struct {
	// Detector is the path on which the packets arrived, for example "udp".
	Detector Via `json:"detector"`
	// From is the sender's IP or MAC address.
	From string `json:"from"`
	// Claims is the unverified host name in the packets. It is empty if they could not be parsed.
	Claims string `json:"claims,omitempty"`
	Reason string `json:"reason"`
	// Count is the number of rejected packets. First and Last are the times of the first and the last packet.
	Count uint64    `json:"count"`
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`
}

const (
	// maxRejectedSenders limits the memory that forged source addresses can use. The least recently seen sender is evicted.
	maxStrangers = 32
	// rejectionLogInterval is the minimum time between two log lines about the same sender.
	strangerLog = 10 * time.Minute
	// rejectionLogBurst is the maximum number of log lines about all senders within rejectionLogInterval.
	strangerBurst = 8
	// unknownHostGrace delays the log line about an unknown host that has the right key. That host may have just started, and SetMembers
	// may list it a moment later.
	unknownHostGrace = 10 * time.Second
)

const noMember = "authentic, but no member has this name"

// rejectionLog counts rejected packets by sender, and logs them at a limited rate.
type strangers struct {
	log *slog.Logger

	mu    sync.Mutex // guards the fields below
	known []*known
	since time.Time
	lines int
}

type known struct {
	Stranger
	logged time.Time
}

func newStrangers(log *slog.Logger) *strangers { return &strangers{log: log} }

// record counts a rejected packet, and logs it if the rate limits allow.
func (s *strangers) note(n Stranger, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.find(n, now)
	k.Count++
	k.Last = now
	if n.Reason == noMember && now.Sub(k.First) < unknownHostGrace {
		return
	}
	if !k.logged.IsZero() && now.Sub(k.logged) < strangerLog {
		return
	}
	if now.Sub(s.since) >= strangerLog {
		s.since = now
		s.lines = 0
	}
	k.logged = now
	if s.lines++; s.lines <= strangerBurst {
		s.log.Warn("packet rejected", "detector", string(k.Detector), "from", k.From, "claims", k.Claims, "reason", k.Reason, "count", k.Count)
	}
}

func (s *strangers) find(n Stranger, now time.Time) *known {
	for _, k := range s.known {
		if k.Detector == n.Detector && k.From == n.From && k.Claims == n.Claims && k.Reason == n.Reason {
			return k
		}
	}
	if len(s.known) >= maxStrangers {
		oldest := slices.MinFunc(s.known, func(a, b *known) int { return a.Last.Compare(b.Last) })
		s.known = slices.DeleteFunc(s.known, func(k *known) bool { return k == oldest })
	}
	n.First = now
	n.Count = 0
	k := &known{Stranger: n}
	s.known = append(s.known, k)
	return k
}

func (s *strangers) list() []Stranger {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := make([]Stranger, 0, len(s.known))
	for _, k := range s.known {
		list = append(list, k.Stranger)
	}
	slices.SortFunc(list, func(a, b Stranger) int { return a.Last.Compare(b.Last) })
	return list
}
