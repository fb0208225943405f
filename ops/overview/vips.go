package overview

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"headgate/gateway/ipam"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// maxFailoverGap separates a failover from an outage. If a VIP loses its owner and another host takes over within this time, both
// events are shown as one move.
const maxFailoverGap = 3 * time.Second

func (g Group) Owners() VIPs {
	v := VIPs{VIPs: g.describeVIPs(g.VIPs), Moves: summarizeMoves(g.OwnerChanges), BGP: g.BGP}
	if g.Err != nil {
		v.Unavailable = g.Err.Error()
	}
	return v
}

func (g Group) describeVIPs(list []speaker.VIPStatus) []VIP {
	// g.Members lists only the other hosts, so add an entry for this host.
	hosts := map[election.Host]speaker.MemberStatus{
		g.Host: {Alive: true, Ready: g.Ready, Draining: g.Draining, Leaving: g.Stopping, Grade: g.Grade},
	}
	for _, m := range g.Members {
		hosts[m.Host] = m
	}
	vips := make([]VIP, len(list))
	for i, v := range list {
		vips[i] = VIP{
			Name: v.Name, Addresses: v.Addresses, Owner: strings.Join(v.ServingHosts(), ", "), Since: v.OwnerSince,
			Candidates: rankCandidates(v, g.Host, hosts),
		}
		vips[i].ECMP = v.Mode == speaker.ByAll
	}
	return vips
}

// A VIP from an address pool has a generated name, such as services-ipv4-4, that does not say what the VIP is for.
func fillUsedBy(vips []VIP, leases []ipam.Lease) {
	usersByAddress := map[string][]string{}
	for _, lease := range leases {
		for _, served := range lease.Served {
			address := served.Address.String()
			usersByAddress[address] = append(usersByAddress[address], lease.Owner.String())
		}
	}
	for i := range vips {
		for _, addressWithPrefix := range vips[i].Addresses {
			address, _, _ := strings.Cut(addressWithPrefix, "/")
			vips[i].UsedBy = append(vips[i].UsedBy, usersByAddress[address]...)
		}
		slices.Sort(vips[i].UsedBy)
		vips[i].UsedBy = slices.Compact(vips[i].UsedBy)
	}
}

func rankCandidates(v speaker.VIPStatus, self election.Host, hosts map[election.Host]speaker.MemberStatus) []Candidate {
	var eligible []election.Candidate
	var ineligible []Candidate
	for _, view := range v.Views {
		host := hosts[view.Host]
		reason := memberReason(host)
		isOperational := host.Alive && host.Ready && !host.Leaving
		if isOperational && view.Able {
			eligible = append(eligible, election.Candidate{
				Host: view.Host, Priority: view.Priority, Ready: true, Draining: host.Draining,
				Level: host.Grade.Grade.Level(),
			})
			continue
		}
		if isOperational {
			reason = "it cannot take the address; 'headgate vip status' there says why"
			if view.Host == self {
				reason = v.Obstacle // the exact obstacle, such as a link that is down, is only known for this host
			}
		}
		ineligible = append(ineligible, Candidate{Host: string(view.Host), Priority: int(view.Priority), Reason: reason})
	}
	list := make([]Candidate, 0, len(v.Views))
	for _, c := range election.Rank(v.Name, eligible) {
		reason := memberReason(hosts[c.Host]) // an eligible host may still be drained or degraded
		list = append(list, Candidate{Host: string(c.Host), Priority: int(c.Priority), Eligible: true, Reason: reason})
	}
	return append(list, ineligible...)
}

// summarizeMoves turns owner changes, oldest first, into moves, newest first. It merges the two changes of a failover into one move.
func summarizeMoves(changes []speaker.OwnerChange) []VIPMove {
	moves := make([]VIPMove, 0, len(changes))
	lastMoveIndex := map[string]int{}
	for _, c := range changes {
		previous, found := lastMoveIndex[c.VIP]
		justLostOwner := found && moves[previous].To == "" && c.At.Sub(moves[previous].Time) < maxFailoverGap
		if justLostOwner && moves[previous].From != string(c.To) {
			moves[previous].To = string(c.To)
			continue
		}
		lastMoveIndex[c.VIP] = len(moves)
		moves = append(moves, VIPMove{
			Time: c.At, VIP: c.VIP, From: string(c.From), To: string(c.To), Reason: string(c.Reason), Sentence: describeOwnerChange(c),
		})
	}
	slices.Reverse(moves)
	return moves
}

// In the texts, "it" is the VIP.
func describeOwnerChange(c speaker.OwnerChange) string {
	text := string(c.Reason)
	switch c.Reason {
	case speaker.Started:
		text = "$to owned it when this host first checked"
	case speaker.Adopted:
		text = "$to kept it across a restart"
	case speaker.Vacant:
		text = "it had no owner"
	case speaker.HandedOver:
		text = "it was handed over as planned"
	case speaker.OwnerReleased:
		text = "$from gave it up"
	case speaker.Released:
		text = "the administrator released it"
	case speaker.OwnerCrashed:
		text = "the VIP process of $from crashed"
	case speaker.Stopped:
		text = "the VIP process of $from was stopped"
	case speaker.Stalled:
		text = "the VIP process of $from stalled"
	case speaker.OwnerSilent:
		text = "$from stopped sending heartbeats"
	case speaker.OwnerUnready, speaker.ProxyNotReady:
		text = "the proxy of $from could not serve"
	case speaker.LinkDown:
		text = "the link of $from went down"
	case speaker.KernelRefused:
		text = "the kernel of $from refused the address"
	case speaker.HigherTerm, speaker.LowerRank, speaker.DeafRival, speaker.RivalAnswers:
		text = "two hosts claimed it, and $from gave way"
	default:
	}
	text = strings.NewReplacer("$from", cmp.Or(string(c.From), "the owner"), "$to", string(c.To)).Replace(text)
	if c.Detail != "" {
		text += ": " + c.Detail
	}
	return text
}
