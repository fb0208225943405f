package text

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/cmd/headgate/text/terminal"
	"headgate/gateway/failure"
	"headgate/ops/explain"
	"headgate/sync/nginx/luapush"
)

// Explanation prints the output of `headgate explain`.
func Explanation(w io.Writer, e explain.Explanation) error {
	p := &explainPage{terminal.Page{LabelWidth: 12, ControlReplacement: '�'}}
	p.printOutcome(e)
	p.printRouting(e)
	p.printEndpoints(e)
	p.printCertificate(e.Certificate)
	printProblems(&p.Page, e.Problems)
	return p.Print(w)
}

func printProblems(page *terminal.Page, problems []admin.Problem) {
	for _, p := range problems {
		page.AddLine(ifElse(p.Warning, "warning", "error"), "%s: %s: %s", admin.OneLine(p.Place()), p.Reason, admin.OneLine(p.Message))
	}
}

type explainPage struct{ terminal.Page }

func labelIfFirst(i int, label string) string {
	if i > 0 {
		return ""
	}
	return label
}

func (p *explainPage) printOutcome(e explain.Explanation) {
	switch e.Outcome {
	case explain.Backend:
		p.AddLine("ROUTED", "to %s", e.Upstream.ID)
	case explain.Redirect:
		p.AddLine(fmt.Sprint(e.Status), "redirect to %s", e.Location)
	case explain.DirectResponse:
		label := "GATEWAY"
		if e.Status != 0 {
			label = fmt.Sprint(e.Status)
		}
		p.AddLine(label, "the gateway answers")
	case explain.Failure:
		label := "ERROR"
		if e.Status != 0 {
			label = fmt.Sprint(e.Status)
		}
		p.AddLine(label, "%s: %s", ifElse(e.Cause != "", e.Cause+" (error)", string(e.Reason)), e.Why)
	}
	for _, hint := range e.Hints {
		p.ContinueEntry("- %s", hint)
	}
	if isProblem := e.Cause != "" && e.Cause != string(e.FailureReason); isProblem { // The problem has better advice than the reason.
		e.Failures = slices.DeleteFunc(slices.Clone(e.Failures), func(f failure.Summary) bool { return f.Reason == e.FailureReason })
	} else if e.FailureReason != "" {
		p.AddLine("reason", "%s. %s", e.FailureReason, failure.Describe(e.FailureReason).Advice)
	}
	printFailures(&p.Page, e.Failures)
}

func (p *explainPage) printRouting(e explain.Explanation) {
	p.AddLine("request", "%s", strings.TrimSpace(e.Request.Method+" "+e.Request.URL))
	if e.Listener != "" {
		p.AddLine("listener", "%s", e.Listener)
	}
	if e.Class != "" {
		p.AddLine("class", "%s", e.Class)
	}
	if g := e.Gateway; g != nil {
		p.AddLine("gateway", "%s, listener %s%s", g.Name, g.Listener, ifElse(g.ListenerSet == "", "", " of ListenerSet "+g.ListenerSet))
	}
	if e.Host != nil {
		name := e.Host.Name
		if name == "" {
			name = "(any)"
		}
		if e.Host.TLS {
			name += ", with TLS"
		}
		p.AddLine("hostname", "%s", name)
	}
	if e.Match != nil {
		p.AddLine("rule", "%s", e.Match)
	}
	if e.Request.Path != "" {
		p.AddLine("path", "%s", e.Request.Path)
	}
	if s := e.Source; s != nil {
		p.AddLine(strings.ToLower(s.Kind), "%s %s", withOrigin(s.Namespace+"/"+s.Name, s.Origin), s.Rule)
		if s.Service != "" {
			service := s.ServiceKey().String()
			if s.Port != "" {
				service += " port " + s.Port
			}
			p.AddLine("service", "%s", service)
		}
	}
	if len(e.Policies) > 0 {
		p.AddLine("policies", "%s", strings.Join(e.Policies, ", "))
	}
	for i, c := range e.Checks {
		p.AddLine(labelIfFirst(i, "access"), "%s", c)
	}
	for i, f := range listFilters(e) {
		p.AddLine(labelIfFirst(i, "filters"), "%s", f)
	}
	if s := e.Sent; s != nil {
		p.AddLine("sent", "%s %s, Host: %s", s.Method, s.URI, s.Host)
	}
	p.printProfile(e.Profile)
}

func (p *explainPage) printProfile(profile *explain.Profile) {
	if profile == nil {
		return
	}
	if profile.Tries > 0 { // 0 means that the route has the default timeouts
		ms := func(n int) time.Duration { return time.Duration(n) * time.Millisecond }
		p.AddLine("timeouts", "connect %s, send %s, read %s; %d tries",
			ms(profile.ConnectMs), ms(profile.SendMs), ms(profile.ReadMs), profile.Tries)
	} else {
		p.AddLine("timeouts", "connect 5s, send 1m0s, read 1m0s; 3 tries (the defaults)")
	}
	p.AddLine("buffering", "requests %s, responses %s",
		ifElse(profile.StreamsRequests, "off", "on"), ifElse(profile.BuffersResponses, "on", "off"))
	p.AddLine("body limit", "%s", ifElse(profile.MaxBodyBytes > 0, fmt.Sprintf("%d bytes", profile.MaxBodyBytes), "none"))
}

func (p *explainPage) printEndpoints(e explain.Explanation) {
	upstream := e.Upstream
	if upstream == nil {
		return
	}
	if upstream.Algorithm == "" {
		p.AddLine("service port", "%s", upstream.ID)
	} else {
		p.AddLine("service port", "%s, %s", upstream.ID, upstream.Algorithm)
	}
	if len(upstream.Among) > 0 {
		p.ContinueEntry("one of %s, by weight", strings.Join(upstream.Among, ", "))
	}
	if upstream.Clusters != nil {
		p.AddLine("clusters", "%s", formatClusterShares(upstream.Clusters))
	}
	const maxEndpoints = 10
	for i, peer := range upstream.Peers {
		if i == maxEndpoints {
			p.ContinueEntry("and %d more", len(upstream.Peers)-maxEndpoints)
			break
		}
		text := addressInCluster(peer.Address, peer.Cluster)
		if peer.Weight > 1 {
			text += fmt.Sprintf(", weight %d", peer.Weight)
		}
		// Troubled lists only the endpoints that are down, ejected or have failed recently. All others are healthy.
		state := luapush.PeerView{Draining: peer.Draining}
		isThisPeer := func(v luapush.PeerView) bool { return v.Address == peer.Address }
		if at := slices.IndexFunc(upstream.Troubled, isThisPeer); at >= 0 {
			state = upstream.Troubled[at]
		}
		// The proxy tracks the health of endpoints only for HTTP routes. Other endpoints have no state to show, unless they are draining.
		isHTTPRoute := e.Profile != nil
		if isHTTPRoute || peer.Draining {
			text += ", " + peerState(state)
		}
		if state.LastError != nil {
			text += "; last error: " + formatLastError(state.LastError)
		}
		p.AddLine(labelIfFirst(i, "endpoints"), "%s", text)
	}
	if len(upstream.Peers) == 0 {
		p.AddLine("endpoints", "none")
	}
}

func (p *explainPage) printCertificate(c *explain.Certificate) {
	if c == nil {
		return
	}
	id := c.ID
	if id == "" {
		id = "(its Secret no longer exists)"
	}
	if c.Subject != "" { // a CA may issue certificates without a subject
		id += ", " + c.Subject
	}
	p.AddLine("certificate", "%s, until %s", id, c.NotAfter.UTC().Format(time.DateOnly))
	if len(c.Names) > 0 {
		p.ContinueEntry("for %s", strings.Join(c.Names, ", "))
	}
}

func listFilters(e explain.Explanation) []string {
	list := slices.Clone(e.Filters)
	if e.Location != "" {
		list = append(list, fmt.Sprintf("redirect %d to %s", e.Status, e.Location))
	}
	if e.Sent != nil && e.Sent.Rewritten {
		list = append(list, "rewrite")
	}
	return list
}
