package text

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"headgate/gateway/failure"
	"headgate/ops/explain"
	"headgate/sync/nginx/luapush"
)

// Explanation prints the output of `headgate explain`, which shows how the gateway would handle a given request. The outcome and its
// reason come first, followed by the routing details, one per line.
func Explanation(w io.Writer, e explain.Explanation) error {
	p := &explainPage{page{labelWidth: 12, control: '�'}}
	p.result(e)
	p.routing(e)
	p.endpoints(e)
	p.certificate(e.Certificate)
	for i, problem := range e.Problems {
		p.line(onlyFirst(i, "problems"), "%s", problem.Line())
	}
	return p.write(w)
}

type explainPage struct{ page }

// labelIfFirst returns the label for item 0 of a list and "" for the other items, so that the label is printed once.
func onlyFirst(i int, label string) string {
	if i > 0 {
		return ""
	}
	return label
}

func (p *explainPage) result(e explain.Explanation) {
	switch e.Outcome {
	case explain.Backend:
		p.line("BACKEND", "routed to %s", e.Upstream.ID)
	case explain.Redirect:
		p.line(fmt.Sprint(e.Status), "redirect to %s", e.Location)
	case explain.Answer:
		label := "GATEWAY"
		if e.Status != 0 {
			label = fmt.Sprint(e.Status)
		}
		p.line(label, "the gateway answers")
	case explain.Failure:
		label := "ERROR"
		if e.Status != 0 {
			label = fmt.Sprint(e.Status)
		}
		p.line(label, "%s: %s", e.Reason, e.Why)
	}
	for _, hint := range e.Hints {
		p.line("", "- %s", hint)
	}
	if e.FailureReason != "" {
		p.line("reason", "%s. %s", e.FailureReason, failure.Describe(e.FailureReason).Advice)
	}
	p.failures(e.Failures)
}

func (p *explainPage) routing(e explain.Explanation) {
	p.line("request", "%s", strings.TrimSpace(e.Request.Method+" "+e.Request.URL))
	if e.Listener != "" {
		p.line("listener", "%s", e.Listener)
	}
	if e.Class != "" {
		p.line("class", "%s", e.Class)
	}
	if g := e.Gateway; g != nil {
		p.line("gateway", "%s, listener %s%s", g.Name, g.Listener, choose(g.ListenerSet == "", "", " of ListenerSet "+g.ListenerSet))
	}
	if e.Host != nil {
		name := e.Host.Name
		if name == "" {
			name = "(any host)"
		}
		if e.Host.TLS {
			name += ", with TLS"
		}
		p.line("host", "%s", name)
	}
	if e.Match != nil {
		p.line("rule", "%s", e.Match)
	}
	if e.Request.Path != "" {
		p.line("path", "%s", e.Request.Path)
	}
	if s := e.Source; s != nil {
		p.line(strings.ToLower(s.Kind), "%s %s", withOrigin(s.Namespace+"/"+s.Name, s.Origin), s.Rule)
		if s.Service != "" {
			p.line("service", "%s", strings.TrimSuffix(s.ServiceKey().String()+" port "+s.Port, " port "))
		}
	}
	if len(e.Policies) > 0 {
		p.line("policies", "%s", strings.Join(e.Policies, ", "))
	}
	for i, c := range e.Checks {
		p.line(onlyFirst(i, "checks"), "%s", c)
	}
	for i, f := range filters(e) {
		p.line(onlyFirst(i, "filters"), "%s", f)
	}
	if s := e.Sent; s != nil {
		p.line("sent", "%s %s, Host: %s", s.Method, s.URI, s.Host)
	}
	p.profile(e.Profile)
}

// printProfile prints the route's profile, which is its set of proxy settings: timeouts, buffering and the body size limit.
func (p *explainPage) profile(x *explain.Profile) {
	if x == nil {
		return
	}
	if x.Tries > 0 {
		ms := func(n int) time.Duration { return time.Duration(n) * time.Millisecond }
		p.line("timeouts", "connect %s, send %s, read %s; %d tries", ms(x.ConnectMs), ms(x.SendMs), ms(x.ReadMs), x.Tries)
	} else {
		p.line("timeouts", "connect 5s, send 1m0s, read 1m0s; 3 tries (the defaults)")
	}
	p.line("buffering", "requests %s, responses %s", choose(x.StreamsRequests, "off", "on"), choose(x.BuffersResponses, "on", "off"))
	p.line("body limit", "%s", choose(x.MaxBodyBytes > 0, fmt.Sprintf("%d bytes", x.MaxBodyBytes), "none"))
}

// printEndpoints prints the backend (upstream) of the route and the state of its first endpoints (peers).
func (p *explainPage) endpoints(e explain.Explanation) {
	u := e.Upstream
	if u == nil {
		return
	}
	p.line("upstream", "%s", strings.TrimSuffix(u.ID+", "+u.Algorithm, ", "))
	if len(u.Among) > 0 {
		p.line("", "one of %s, by weight", strings.Join(u.Among, ", "))
	}
	if u.Clusters != nil {
		p.line("clusters", "%s", upstreamShares(u.Clusters))
	}
	const most = 10
	for i, peer := range u.Peers {
		if i == most {
			p.line("", "and %d more", len(u.Peers)-most)
			break
		}
		text := addressInCluster(peer.Address, peer.Cluster)
		if peer.Weight > 1 {
			text += fmt.Sprintf(", weight %d", peer.Weight)
		}
		state := luapush.PeerView{Draining: peer.Draining}
		if at := slices.IndexFunc(u.Troubled, func(v luapush.PeerView) bool { return v.Address == peer.Address }); at >= 0 {
			state = u.Troubled[at]
		}
		if e.Profile != nil || peer.Draining { // the proxy only tracks the health of HTTP endpoints, whose routes have a profile
			text += ", " + peerState(state)
		}
		if state.LastError != nil {
			text += "; last error: " + lastError(state.LastError)
		}
		p.line(onlyFirst(i, "endpoints"), "%s", text)
	}
	if len(u.Peers) == 0 {
		p.line("endpoints", "none")
	}
}

func (p *explainPage) certificate(c *explain.Certificate) {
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
	p.line("certificate", "%s, until %s", id, c.NotAfter.UTC().Format(time.DateOnly))
	if len(c.Names) > 0 {
		p.line("", "for %s", strings.Join(c.Names, ", "))
	}
}

// listFilters returns the filters that apply to the request. A redirect or a rewrite counts as a filter.
func filters(e explain.Explanation) []string {
	list := slices.Clone(e.Filters)
	if e.Location != "" {
		list = append(list, fmt.Sprintf("redirect %d to %s", e.Status, e.Location))
	}
	if e.Sent != nil && e.Sent.Rewritten {
		list = append(list, "rewrite")
	}
	return list
}
