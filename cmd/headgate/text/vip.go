package text

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"headgate/api/vipclient"
	"headgate/vip/heartbeat"
	"headgate/vip/speaker"
)

// VIPStatus prints the output of `headgate vip status`: first the problems, then the owner of each virtual IP (VIP), and then the
// state of the other edge hosts ("members"). The "term" of a VIP is a counter that rises with each new owner. A host's "grade" is the
// health rating by which the owner is chosen.
func VIPStatus(w io.Writer, s vipclient.Status) error {
	p := &vipPage{page{labelWidth: 13, control: ' '}, s.Time}
	p.summary(s)
	for _, v := range s.VIPs {
		p.vip(v)
		if a, found := s.Assignment(v.Name); found {
			p.line("provider", "%s", a)
		}
	}
	if s.RoutesOnly {
		p.line("", "no VIP: the process only keeps the routes to pods")
	} else {
		p.hosts(s)
	}
	if s.Routes != (vipclient.Routes{}) {
		p.line("routes", "%d to pods installed, %d failed; see 'headgate reach'", s.Routes.Installed, s.Routes.Failed)
	}
	for i, e := range s.ControlPlane {
		p.line(choose(i == 0, "API servers", ""), "%s: %s%s", e.Address, choose(e.Down, "DOWN: ", ""), e.Detail)
	}
	p.services(s.Services)
	p.flows(s.Flows)
	p.recent(s.Recent)
	return p.write(w)
}

// vipPage builds the output. It shows times relative to now. Times under a second keep their milliseconds.
type vipPage struct {
	page
	now time.Time
}

func (p *vipPage) ago(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return p.age(t) + " ago"
}

// forDuration returns the time since t as a suffix such as " for 5m0s", or "" if t is unknown.
func (p *vipPage) since(t time.Time) string {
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

func (p *vipPage) summary(s vipclient.Status) {
	if len(s.Degraded) == 0 {
		p.line("vip", "ok")
	} else {
		p.line("vip", "%s", stateWord(s.AllConditions().State()))
		for _, why := range s.Degraded {
			p.line("", "- %s", why)
		}
	}
	p.line("process", "%s, PID %d, started %s, %s, stalled %d times", s.Version, s.PID, p.ago(s.Started), s.Scheduler, s.Stalls+s.DetectorStalls)
	ready := "ready"
	if !s.Ready {
		ready = "NOT READY"
	}
	p.line("host", "%s: %s: %s%s", s.Host, ready, s.Health, hostNotes(s))
	if s.Grade.Grade != "" {
		p.line("grade", "%s%s", s.Grade, choose(s.Recovering, "; it had a fault, and waits before it takes VIPs back", ""))
	}
}

// printServices prints the TCP and UDP services that the kernel forwards. The state of their connections is copied to other hosts, so
// that the connections survive a failover.
func (p *vipPage) services(s *vipclient.Services) {
	if s == nil {
		return
	}
	p.line("services", "%d addresses, %d ports forwarded by the kernel; see 'headgate services'", s.Addresses, s.InKernel)
	for _, h := range s.Copies.Hosts {
		if h.InSync {
			p.line("", "%d connections are copied to %s", s.Copies.Flows, h.Host)
		} else {
			p.line("", "%s is not in sync", h.Host)
		}
	}
	if s.Unprotected > 0 {
		p.line("", "%d connections so far could not have survived a failover: see vip.snat", s.Unprotected)
	}
	if s.Uncopied+s.Copies.Refused > 0 {
		p.line("", "%d connections were taken over without their state, and the kernel refused the state of %d", s.Uncopied, s.Copies.Refused)
	}
}

func hostNotes(s vipclient.Status) string {
	var words []string
	if s.Draining {
		words = append(words, "drained")
	}
	if s.Stopping {
		words = append(words, "stopping")
	}
	// The note about addresses that outlive the process does not apply if all VIPs are announced by BGP.
	if s.Lasting && (len(s.VIPs) == 0 || slices.ContainsFunc(s.VIPs, func(v speaker.VIPStatus) bool { return !v.Mode.BGP() })) {
		words = append(words, "no other member could take over: if this process ends, the addresses stay for a minute")
	}
	if len(words) == 0 {
		return ""
	}
	return "; " + strings.Join(words, "; ")
}

func (p *vipPage) vip(v speaker.VIPStatus) {
	owner := cmp.Or(strings.Join(v.ServingHosts(), ", "), "NOBODY")
	switch v.Mode {
	case speaker.ByAll:
		p.line("VIP", "%s: announced by BGP from all healthy hosts: %s", v.Name, owner)
	case speaker.ByOwner:
		p.line("VIP", "%s: announced by BGP from its owner %s, term %d", v.Name, owner, v.Term)
	default:
		p.line("VIP", "%s: owner %s, term %d", v.Name, owner, v.Term)
	}
	const most = 4
	p.line("", "%s%s", strings.Join(v.Addresses[:min(len(v.Addresses), most)], ", "), more(len(v.Addresses)-most))
	p.line("", "this host is %s with priority %d, and %s", v.State, v.Priority, v.Wants)
	if v.Reason != "" {
		p.line("", "it has been %s%s, because %s", v.State, p.since(v.Since), explainReason(v.Reason))
	}
	if v.Manual {
		p.line("", "moved here by the administrator: it stays while this host can serve it")
	}
	if v.Why != "" {
		p.line("", "cannot be taken here: %s", v.Why)
	}
	if v.Conflicts > 0 {
		p.line("", "%d conflicting announcements while this host owned it, the last by %s", v.Conflicts, v.Rival)
	}
	for _, s := range v.Servers {
		if s.Role != speaker.Serving {
			p.line("", "%s is %s", s.Host, s.Role)
		}
	}
	if v.Mode != speaker.ByAll {
		p.views(v.Views)
	}
}

// printMemberViews prints what each member reports about its own role for one VIP.
func (p *vipPage) views(views []speaker.View) {
	for _, view := range views {
		able := ""
		if !view.Able {
			able = ", not eligible"
		}
		p.line("", "%s says: %s, term %d, priority %d%s", view.Host, view.Claim, view.Term, view.Priority, able)
	}
}

func more(n int) string {
	if n <= 0 {
		return ""
	}
	return fmt.Sprintf(" and %d more", n)
}

// printHosts prints the known members, then the members that have sent no heartbeat yet, and finally unknown senders.
func (p *vipPage) hosts(s vipclient.Status) {
	detectors := map[string]heartbeat.MemberStatus{}
	for _, d := range s.Detectors {
		detectors[d.Host] = d
	}
	for _, member := range s.Members {
		p.member(member, detectors[string(member.Host)])
		delete(detectors, string(member.Host))
	}
	for _, d := range s.Detectors {
		if _, left := detectors[d.Host]; left {
			p.line("member", "%s at %s: no heartbeat yet", d.Host, d.Address)
		}
	}
	for _, st := range s.Strangers {
		p.line("unknown host", "%s over %s: %d packets, the last %s: %s", st.From, st.Detector, st.Count, p.ago(st.Last), st.Reason)
	}
}

func (p *vipPage) member(member speaker.MemberStatus, d heartbeat.MemberStatus) {
	state := stateWord(vipclient.StateOf(member))
	if member.Alive {
		state += choose(member.Since.IsZero(), "", ", up"+p.since(member.Since))
		state += choose(member.Ready, "", "; its proxy cannot serve")
	} else {
		state += p.since(member.Since) + "; " + vipclient.WhyDown(member)
	}
	state += choose(member.Crashed, "; its process ended", "")
	state += choose(member.Draining, "; it is drained", "")
	state += choose(member.Leaving, "; it is stopping", "")
	p.line("member", "%s: %s", member.Host, state)
	if member.Alive && member.Grade.Grade != "" {
		p.line("", "grade %s", member.Grade)
	}
	for _, detector := range d.Detectors {
		lost := ""
		if detector.Lost {
			lost = ", LOST"
		}
		p.line("", "%s: heard %s, %d heartbeats%s", detector.Detector, p.ago(detector.Heard), detector.Heartbeats, lost)
	}
	if d.Host != "" {
		p.line("", "declared dead: %d times after a crash (%d wrongly), %d times after silence (%d wrongly)", d.Crashes, d.FalseCrashes, d.Silences, d.FalseSilences)
	}
}

// printFlows lists the VIPs whose open connections are kept alive for a while after a handover.
func (p *vipPage) flows(list []vipclient.Flow) {
	for _, f := range list {
		to := ""
		if f.To != "" {
			to = " to " + f.To
		}
		p.line("connections", "of %s: %s%s for %s", f.VIP, f.Role, to, f.Until.Sub(p.now).Round(time.Second))
	}
}

// printTransitions prints the latest state changes of the VIPs, newest first.
func (p *vipPage) recent(list []speaker.Transition) {
	const most = 10
	for i := len(list) - 1; i >= max(0, len(list)-most); i-- {
		t := list[i]
		detail := ""
		if t.Member != "" {
			detail = ", " + string(t.Member)
		}
		if t.Detail != "" {
			detail += " (" + t.Detail + ")"
		}
		p.line("transition", "%s: %s %s → %s: %s%s", p.ago(t.At), t.VIP, t.From, t.To, t.Reason, detail)
	}
}
