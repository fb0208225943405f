package text

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"headgate/api/vipclient"
	"headgate/cmd/headgate/text/terminal"
	"headgate/internal/health"
	"headgate/internal/units"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

// VIPStatus prints the output of `headgate vip status`.
func VIPStatus(w io.Writer, s vipclient.Status) error {
	p := &vipPage{Page: terminal.Page{LabelWidth: 13, ControlReplacement: ' '}, now: s.Time}
	p.printSummary(s)
	for _, v := range s.VIPs {
		p.printVIP(v)
		if a, found := s.Assignment(v.Name); found { // only if a hosting provider's API routes the VIP
			p.AddLine("provider", "%s", a)
		}
	}
	if s.RoutesOnly {
		p.ContinueEntry("no VIP is configured: this process only maintains the routes to pods")
	} else {
		p.printHosts(s)
	}
	if s.Routes != (vipclient.Routes{}) {
		p.AddLine("routes", "%d to pods installed, %d failed; see 'headgate reach'", s.Routes.Installed, s.Routes.Failed)
	}
	for i, e := range s.ControlPlane {
		p.AddLine(ifElse(i == 0, "API servers", ""), "%s: %s%s", e.Address, ifElse(e.Down, "DOWN: ", ""), e.Detail)
	}
	if s.WithoutVIPs && s.Services != nil {
		s.Services = new(*s.Services)
		s.Services.Unprotected = 0 // No address fails over.
	}
	p.printServices(s.Services)
	p.printFlows(s.Flows)
	p.printTransitions(s.RecentTransitions)
	return p.Print(w)
}

// vipPage builds the output. It shows times relative to now. Times under a second keep their milliseconds.
type vipPage struct {
	terminal.Page
	now time.Time
}

func (p *vipPage) ago(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return p.age(t) + " ago"
}

func (p *vipPage) forDuration(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return " for " + p.age(t)
}

func (p *vipPage) age(t time.Time) string {
	d := p.now.Sub(t)
	if d < time.Second {
		return d.Round(time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}

func (p *vipPage) printSummary(s vipclient.Status) {
	if len(s.Degraded) == 0 {
		p.AddLine("vip", "ok")
	} else {
		p.AddLine("vip", "%s", formatState(s.AllConditions().State()))
		for _, why := range s.Degraded {
			p.ContinueEntry("- %s", why)
		}
		if slices.ContainsFunc(s.AllConditions(), func(c health.Condition) bool { return c.Remedy == health.RunDoctor }) {
			p.ContinueEntry("→ %s", health.RunDoctor)
		}
	}
	// The VIP state machine and the failure detector count stalls separately.
	p.AddLine("process", "%s, PID %d, started %s, %s, stalls: %d",
		s.Version, s.PID, p.ago(s.Started), s.Scheduler, s.Stalls+s.DetectorStalls)
	ready := "ready"
	if !s.Ready {
		ready = "NOT READY"
	}
	p.AddLine("host", "%s: %s: %s%s", s.Host, ready, s.Health, hostNotes(s))
	if s.Grade.Grade != "" {
		p.AddLine("grade", "%s%s", s.Grade, ifElse(s.Recovering, "; it had a fault, and waits before it takes VIPs back", ""))
	}
}

func (p *vipPage) printServices(s *vipclient.Services) {
	if s == nil {
		return
	}
	p.AddLine("services", "%d %s, %s forwarded by the kernel; see 'headgate services'",
		s.Addresses, ifElse(s.Addresses == 1, "address", "addresses"), units.FormatCount(s.InKernel, "port"))
	for _, h := range s.Copies.Hosts {
		if h.InSync {
			p.ContinueEntry("%d connections are copied to %s", s.Copies.Flows, h.Host)
		} else {
			p.ContinueEntry("the connection state is not in sync with %s", h.Host)
		}
	}
	if s.Unprotected > 0 {
		p.ContinueEntry("%d connections so far could not have survived a failover: see vip.snat", s.Unprotected)
	}
	if s.Uncopied+s.Copies.Refused > 0 {
		p.ContinueEntry("%d connections were taken over without their conntrack state; the kernel rejected %d copied conntrack entries",
			s.Uncopied, s.Copies.Refused)
	}
}

func hostNotes(s vipclient.Status) string {
	var notes []string
	if s.Draining {
		notes = append(notes, "drained")
	}
	if s.Stopping {
		notes = append(notes, "stopping")
	}
	usesNoBGP := func(v speaker.VIPStatus) bool { return !v.Mode.BGP() }
	allUseBGP := len(s.VIPs) > 0 && !slices.ContainsFunc(s.VIPs, usesNoBGP)
	if s.HasLongLifetime && !allUseBGP {
		notes = append(notes, "no other edge host can take over, so the addresses stay for a minute if this process stops")
	}
	if len(notes) == 0 {
		return ""
	}
	return "; " + strings.Join(notes, "; ")
}

func (p *vipPage) printVIP(v speaker.VIPStatus) {
	owner := cmp.Or(strings.Join(v.ServingHosts(), ", "), "NOBODY")
	switch v.Mode {
	case speaker.ByAll:
		p.AddLine("VIP", "%s: announced by BGP from all healthy hosts: %s", v.Name, owner)
	case speaker.ByOwner:
		p.AddLine("VIP", "%s: announced by BGP from its owner %s, term %d", v.Name, owner, v.Term)
	default:
		p.AddLine("VIP", "%s: owner %s, term %d", v.Name, owner, v.Term)
	}
	const maxAddresses = 4
	shown := v.Addresses[:min(len(v.Addresses), maxAddresses)]
	p.ContinueEntry("%s%s", strings.Join(shown, ", "), andMore(len(v.Addresses)-len(shown)))
	p.ContinueEntry("this host is %s with priority %d, and %s", v.State, v.Priority, v.Intent)
	if v.Reason != "" {
		p.ContinueEntry("it has been %s%s, because %s", v.State, p.forDuration(v.Since), explainReason(v.Reason))
	}
	if v.Pinned {
		p.ContinueEntry("the administrator moved this VIP here; it stays while this host can serve it")
	}
	if v.Obstacle != "" {
		p.ContinueEntry("this host cannot take the VIP: %s", v.Obstacle)
	}
	if v.Conflicts > 0 {
		p.ContinueEntry("%d conflicting announcements arrived while this host owned the VIP, the last from %s", v.Conflicts, v.RivalMAC)
	}
	for _, s := range v.Servers {
		if s.Role != speaker.Serving {
			p.ContinueEntry("%s is %s", s.Host, s.Role)
		}
	}
	if v.Mode != speaker.ByAll { // a VIP that all hosts announce has no owner to agree on
		p.printMemberViews(v.Views)
	}
}

func (p *vipPage) printMemberViews(views []speaker.View) {
	for _, view := range views {
		eligibility := ""
		if !view.Able {
			eligibility = ", not eligible"
		}
		p.ContinueEntry("%s says: %s, term %d, priority %d%s", view.Host, view.Claim, view.Term, view.Priority, eligibility)
	}
}

func andMore(n int) string {
	if n <= 0 {
		return ""
	}
	return fmt.Sprintf(" and %d more", n)
}

func (p *vipPage) printHosts(s vipclient.Status) {
	// s.Heartbeats has statistics for every other host, but s.Members has only the hosts that have sent their state.
	unprintedHosts := map[string]heartbeat.MemberStatus{}
	for _, stats := range s.Heartbeats {
		unprintedHosts[stats.Host] = stats
	}
	for _, member := range s.Members {
		p.printMember(member, unprintedHosts[string(member.Host)])
		delete(unprintedHosts, string(member.Host))
	}
	for _, stats := range s.Heartbeats {
		if _, isSilent := unprintedHosts[stats.Host]; isSilent {
			p.AddLine("member", "%s at %s: no heartbeat yet", stats.Host, stats.Address)
		}
	}
	for _, sender := range s.RejectedSenders {
		p.AddLine("unknown host", "%s over %s: %d packets, the last %s: %s",
			sender.From, sender.Channel, sender.Count, p.ago(sender.Last), sender.Reason)
	}
}

func (p *vipPage) printMember(member speaker.MemberStatus, heartbeats heartbeat.MemberStatus) {
	state := formatState(vipclient.StateOf(member))
	if member.Alive {
		state += ifElse(member.Since.IsZero(), "", ", up"+p.forDuration(member.Since))
		state += ifElse(member.Ready, "", "; its proxy cannot serve")
	} else {
		state += p.forDuration(member.Since) + "; " + vipclient.WhyDown(member)
	}
	state += ifElse(member.Crashed, "; its process ended", "")
	state += ifElse(member.Draining, "; it is drained", "")
	state += ifElse(member.Leaving, "; it is stopping", "")
	p.AddLine("member", "%s: %s", member.Host, state)
	if member.Alive && member.Grade.Grade != "" {
		p.ContinueEntry("grade %s", member.Grade)
	}
	for _, channel := range heartbeats.Channels {
		lost := ""
		if channel.Lost {
			lost = ", LOST"
		}
		p.ContinueEntry("%s: heard %s, %d heartbeats%s", channel.Channel, p.ago(channel.LastReceived), channel.Heartbeats, lost)
	}
	if heartbeats.Host != "" {
		p.ContinueEntry("times declared dead: %d after a crash (%d false alarms), %d after missed heartbeats (%d false alarms)",
			heartbeats.Crashes, heartbeats.FalseCrashes, heartbeats.Silences, heartbeats.FalseSilences)
	}
}

func (p *vipPage) printFlows(list []vipclient.Flow) {
	for _, f := range list {
		to := ""
		if f.To != "" {
			to = " to " + f.To
		}
		duration := ifElse(f.WhileInUse, "as long as they are in use, at most 24 hours", f.Until.Sub(p.now).Round(time.Second).String())
		p.AddLine("connections", "of %s: %s%s for %s", f.VIP, f.Role, to, duration)
	}
}

func (p *vipPage) printTransitions(list []speaker.Transition) {
	const maxTransitions = 10
	for i := len(list) - 1; i >= max(0, len(list)-maxTransitions); i-- {
		t := list[i]
		detail := ""
		if t.Member != "" {
			detail = ", " + string(t.Member)
		}
		if t.Detail != "" {
			detail += " (" + t.Detail + ")"
		}
		p.AddLine("transition", "%s: %s %s → %s: %s%s", p.ago(t.At), t.VIP, t.From, t.To, t.Reason, detail)
	}
}
