package policy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// localAPI imitates /v1/decisions/stream of CrowdSec. Like the real one, it sends each change only once.
type localAPI struct {
	mu             sync.Mutex // guards all fields
	all            []string   // the decisions in force, as JSON
	added, deleted []string   // those since the last poll
	breaksOnce     bool       // the next response ends early, and its changes are lost
	downloads      int        // the polls that have asked for all decisions
}

func banDecision(network string) string {
	return fmt.Sprintf(`{"duration":"3h59m58.5s","origin":"cscli","scenario":"manual","scope":"Ip","type":"ban","value":%q}`, network)
}

func (a *localAPI) locked(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f()
}

func (a *localAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var body string
	a.locked(func() {
		if r.URL.Query().Get("startup") == "true" {
			a.added = a.all
			a.downloads++
		}
		body = fmt.Sprintf(`{"deleted":[%s],"new":[%s]}`, strings.Join(a.deleted, ","), strings.Join(a.added, ","))
		if a.breaksOnce {
			body = `{"deleted":[`
		}
		a.added, a.deleted, a.breaksOnce = nil, nil, false
	})
	_, _ = io.WriteString(w, body) // the plugin reports a body that breaks off
}

// bouncer runs the example crowdsec.lua with a list that is larger than the 256 KiB of r:call.
func (s pluginSite) bouncer() {
	api := new(localAPI)
	for i := range 5000 {
		api.all = append(api.all, banDecision(fmt.Sprintf("127.1.%d.%d", i/250, i%250+1)))
	}
	s.backend("crowdsec", api)
	s.secret("crowdsec", "key", "s3cret")
	s.install("crowdsec", product.Read(s.t, "../../../examples/plugins/crowdsec.lua"))
	s.use("crowdsec", "name: crowdsec, config: {url: 'http://crowdsec.$NAMESPACE.svc:80', key: crowdsec/key, interval: 1}")
	s.settle()
	polled := func(check func() bool) func() bool {
		return func() (holds bool) {
			api.locked(func() { holds = check() })
			return holds
		}
	}
	from := func(client string) httpclient.Request { return httpclient.Request{URL: "/crowdsec", From: client} }

	product.Until(s.t, "the task runs before the first request", polled(func() bool { return api.downloads > 0 }))
	s.await(from("127.1.19.250"), "403")
	for range 4 { // whichever worker answers
		s.expect(from("127.1.0.1"), "403")
		s.expect(from("127.2.0.1"), "web")
	}

	api.locked(func() {
		api.added = []string{banDecision("127.2.0.0/23")}
		api.deleted = api.all[:1]
		api.downloads = 0
	})
	s.await(from("127.2.1.1"), "403")
	s.expect(from("127.1.0.1"), "web")
	if !polled(func() bool { return api.downloads == 0 })() {
		s.t.Error("the plugin has downloaded all bans again, instead of the changes")
	}

	// A failed poll lifts no ban. The next poll downloads all bans; a new configuration makes it come at once.
	api.locked(func() { api.all, api.breaksOnce = append(api.all, banDecision("127.3.0.1")), true })
	product.Until(s.t, "a poll fails", polled(func() bool { return !api.breaksOnce }))
	s.expect(from("127.2.1.1"), "403")
	s.use("crowdsec", "name: crowdsec, config: {url: 'http://crowdsec.$NAMESPACE.svc:80', key: crowdsec/key, interval: 3600}")
	s.await(from("127.3.0.1"), "403")
}
