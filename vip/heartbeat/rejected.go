package heartbeat

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

// RejectedSender is a source of heartbeat packets that this host has rejected, for example because they were signed with another key.
type RejectedSender struct {
	// Channel is where the packets arrived, for example "udp".
	Channel ChannelName `json:"detector"`
	// From is the sender's IP or MAC address.
	From string `json:"from"`
	// ClaimedHost is the unverified host name in the packets. It is empty if they could not be parsed.
	ClaimedHost string    `json:"claims,omitempty"`
	Reason      string    `json:"reason"`
	Count       uint64    `json:"count"`
	First       time.Time `json:"first"`
	Last        time.Time `json:"last"`
}

const (
	// maxRejectedSenders limits the memory that forged source addresses can use. The least recently seen sender is evicted.
	maxRejectedSenders = 32
	// rejectionLogInterval is the minimum time between two log lines about the same sender.
	rejectionLogInterval = 10 * time.Minute
	// rejectionLogBurst is the maximum number of log lines about all senders within rejectionLogInterval.
	rejectionLogBurst = 8
	// unknownHostGrace delays the log line about a host that has the right key, but is not a known member. Such a host may have just started,
	// and this host may learn about the new member a moment later.
	unknownHostGrace = 10 * time.Second
)

const reasonNotAMember = "the packet is authentic, but no member has the sender's name"

type rejectionLog struct {
	log *slog.Logger

	mu            sync.Mutex // guards the fields below
	senders       []*senderRecord
	windowStart   time.Time // the start of the current rejectionLogInterval
	linesInWindow int
}

type senderRecord struct {
	RejectedSender
	lastLogged time.Time
}

func newRejectionLog(log *slog.Logger) *rejectionLog { return &rejectionLog{log: log} }

func (l *rejectionLog) record(sender RejectedSender, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	entry := l.findOrAdd(sender, now)
	entry.Count++
	entry.Last = now
	if sender.Reason == reasonNotAMember && now.Sub(entry.First) < unknownHostGrace {
		return
	}
	if !entry.lastLogged.IsZero() && now.Sub(entry.lastLogged) < rejectionLogInterval {
		return
	}
	if now.Sub(l.windowStart) >= rejectionLogInterval {
		l.windowStart = now
		l.linesInWindow = 0
	}
	entry.lastLogged = now
	l.linesInWindow++
	if l.linesInWindow <= rejectionLogBurst {
		l.log.Warn("packet rejected", "detector", string(entry.Channel), "from", entry.From, "claims", entry.ClaimedHost,
			"reason", entry.Reason, "count", entry.Count)
	}
}

func (l *rejectionLog) findOrAdd(sender RejectedSender, now time.Time) *senderRecord {
	for _, entry := range l.senders {
		sameSender := entry.Channel == sender.Channel && entry.From == sender.From && entry.ClaimedHost == sender.ClaimedHost
		if sameSender && entry.Reason == sender.Reason {
			return entry
		}
	}
	if len(l.senders) >= maxRejectedSenders {
		oldest := slices.MinFunc(l.senders, func(a, b *senderRecord) int { return a.Last.Compare(b.Last) })
		l.senders = slices.DeleteFunc(l.senders, func(entry *senderRecord) bool { return entry == oldest })
	}
	sender.First = now
	sender.Count = 0
	entry := &senderRecord{RejectedSender: sender}
	l.senders = append(l.senders, entry)
	return entry
}

func (l *rejectionLog) list() []RejectedSender {
	l.mu.Lock()
	defer l.mu.Unlock()
	list := make([]RejectedSender, 0, len(l.senders))
	for _, entry := range l.senders {
		list = append(list, entry.RejectedSender)
	}
	slices.SortFunc(list, func(a, b RejectedSender) int { return a.Last.Compare(b.Last) })
	return list
}
