package ingresses_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"headgate/gateway/annotations"
	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/model"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/ingresses"
	"headgate/migrate/report"
)

// generatedPath is a path of a generated Ingress. Its Service serves no other path, and so identifies it before and after the conversion.
type generatedPath struct{ namespace, ingress, service, host, path, pathType string }

type generatedIngress struct {
	namespace, name string
	annotations     map[string]string
	paths           []generatedPath
	// access has the network and the Secret that the annotations name. Each Ingress has its own.
	access []string
}

func oneOf[T any](t *rapid.T, label string, from ...T) T {
	return rapid.SampledFrom(from).Draw(t, label)
}

func generateIngress(t *rapid.T, index int) generatedIngress {
	in := generatedIngress{
		namespace: oneOf(t, "namespace", "shop", "shop", "blog"), name: fmt.Sprintf("%c%d", oneOf(t, "initial", 'a', 'z'), index),
		annotations: map[string]string{},
	}
	annotate := func(name, value string) { in.annotations[annotations.DefaultPrefix+"/"+name] = value }
	switch oneOf(t, "regexes", "", "", "", "", "use-regex", "rewrite-target") {
	case "use-regex":
		annotate("use-regex", "true")
	case "rewrite-target":
		annotate("rewrite-target", "/index")
	}
	access := oneOf(t, "access", "", "", "", "", "network", "password", "network password")
	if strings.Contains(access, "network") {
		in.access = append(in.access, fmt.Sprintf("10.%d.0.0/16", index))
		annotate("allowlist-source-range", in.access[0])
	}
	if strings.Contains(access, "password") {
		in.access = append(in.access, "users-"+in.name)
		annotate("auth-type", "basic")
		annotate("auth-secret", "users-"+in.name)
	}
	for i := range rapid.IntRange(1, 2).Draw(t, "paths") {
		in.paths = append(in.paths, generatedPath{
			namespace: in.namespace, ingress: in.name, service: fmt.Sprintf("%s-%d", in.name, i),
			host: oneOf(t, "host", "a.example.com", "a.example.com", "a.example.com", "b.example.com", "*.example.com"),
			path: oneOf(t, "path", "/", "/", "/api", "/api", "/api/", "/api/v1", "/API", "/static", "/a.b",
				"/api(/|$)(.*)", "/api/(.*)", "/static/.*", "/api/v[0-9]", "/[a-z]+/v1", "/c++"),
			pathType: oneOf(t, "type", "Prefix", "Prefix", "ImplementationSpecific", "Exact"),
		})
	}
	return in
}

func (in generatedIngress) applyTo(w *composetest.World) {
	var rules []framework.Map
	for _, p := range in.paths {
		backend := framework.Map{"service": framework.Map{"name": p.service, "port": framework.Map{"number": 80}}}
		paths := []framework.Map{{"path": p.path, "pathType": p.pathType, "backend": backend}}
		rules = append(rules, framework.Map{"host": p.host, "http": framework.Map{"paths": paths}})
	}
	w.Apply("Ingress "+in.namespace+"/"+in.name, report.CompactJSON(framework.Map{
		"metadata": framework.Map{"annotations": in.annotations}, "spec": framework.Map{"ingressClassName": "headgate", "rules": rules},
	}))
}

func worldWithBackendsOf(generated []generatedIngress) *composetest.World {
	w := composetest.NewWorld()
	for _, in := range generated {
		w.Apply("Namespace "+in.namespace, "metadata: {name: "+in.namespace+"}")
		users := snapshot.SecretData{"auth": []byte("ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n")}
		w.Put("Secret "+in.namespace+"/users-"+in.name, &snapshot.Secret{Type: "Opaque", Data: users})
		for _, p := range in.paths {
			w.Spec("Service "+in.namespace+"/"+p.service, "ports: [{port: 80}]")
		}
	}
	return w
}

func matches(h *model.Host, m model.PathMatch, path string) bool {
	if m.Type == model.PathExact {
		return path == m.Value
	}
	if m.Type == model.PathPrefix {
		return strings.HasPrefix(path+"/", strings.TrimRight(m.Value, "/")+"/")
	}
	pattern := strings.ReplaceAll(m.Value, "++", "+") // Go lacks the possessive quantifiers of PCRE.
	if h.Listener != "" {
		return regexp.MustCompile(`^(?:` + pattern + `)$`).MatchString(path)
	}
	return regexp.MustCompile(`^(?i:` + pattern + `)`).MatchString(path)
}

// routeOnHost follows the rules of precedence that package model states.
func routeOnHost(h *model.Host, path string) *model.Route {
	matching := slices.DeleteFunc(slices.Clone(h.Routes), func(r *model.Route) bool { return !matches(h, r.Match.Path, path) })
	prefixAt := slices.IndexFunc(matching, func(r *model.Route) bool { return r.Match.Path.Type == model.PathPrefix })
	for _, r := range matching {
		if m := r.Match.Path; h.Listener == "" && m.Type == model.PathRegex && prefixAt >= 0 {
			isLonger := len(strings.TrimSuffix(m.Under, "/")) > len(strings.TrimRight(matching[prefixAt].Match.Path.Value, "/"))
			if !isLonger || !strings.HasPrefix(model.Lower(path)+"/", m.Under) {
				continue
			}
		}
		return r
	}
	return nil
}

// routeOf returns nil for 404. Only Gateway API passes a request that no rule of its hostname matches on to the wildcard.
func routeOf(built *compose.Result, hostname, path string) *model.Route {
	for _, name := range []model.HostName{model.HostName(hostname), "*.example.com"} {
		for _, h := range built.Model.Hosts {
			if h.Name != name {
				continue
			}
			if r := routeOnHost(h, path); r != nil || h.Listener == "" {
				return r
			}
		}
	}
	return nil
}

// conversion holds both sides of one generated case.
type conversion struct {
	generated     []generatedIngress
	migration     *ingresses.Migration
	before, after *compose.Result
}

func convertGenerated(t *rapid.T) conversion {
	var c conversion
	for i := range rapid.IntRange(2, 4).Draw(t, "ingresses") {
		c.generated = append(c.generated, generateIngress(t, i))
	}
	old, converted := worldWithBackendsOf(c.generated), worldWithBackendsOf(c.generated)
	for _, in := range c.generated {
		in.applyTo(old)
	}
	c.before = old.Build()
	var err error
	options := ingresses.Options{Gateway: snapshot.Key{Namespace: "edge", Name: "public"}, GatewayClass: "us"}
	if c.migration, err = ingresses.Translate(old.Snapshot, options); err != nil {
		t.Fatal(err)
	}
	for _, o := range c.migration.Objects {
		converted.Apply(o.Kind+" "+o.Metadata.Namespace+"/"+o.Metadata.Name, report.CompactJSON(o))
	}
	c.after = converted.Build()
	return c
}

// served returns the path whose Service gets the route's requests, and its Ingress. The path is nil if the route serves nothing.
func (c conversion) served(route *model.Route) (*generatedPath, generatedIngress) {
	for _, in := range c.generated {
		for _, p := range in.paths {
			if route != nil && route.Unavailable == "" && route.Source.Service == p.service {
				return &p, in
			}
		}
	}
	return nil, generatedIngress{}
}

// couldServe reports whether a route to the Service of p matches the request, whatever its precedence is.
func couldServe(built *compose.Result, p *generatedPath, path string) bool {
	return p != nil && slices.ContainsFunc(built.Model.Hosts, func(h *model.Host) bool {
		return slices.ContainsFunc(h.Routes, func(r *model.Route) bool { return r.Source.Service == p.service && matches(h, r.Match.Path, path) })
	})
}

// names reports whether one of the lines is about the path, or about all paths of a wildcard.
func names(lines []string, p *generatedPath) bool {
	return p != nil && slices.ContainsFunc(lines, func(line string) bool {
		words := strings.Fields(strings.NewReplacer(": ", " ", ", ", " ", `"`, "").Replace(line))
		isNamed := slices.Contains(words, p.path) || slices.Contains(words, p.host+p.path) || p.host[0] == '*' && slices.Contains(words, p.host)
		return isNamed && slices.Contains(words, p.namespace+"/"+p.ingress)
	})
}

// checkAccess requires the converted route to have exactly the checks of the Ingress whose Service it leads to.
func (c conversion) checkAccess(t *rapid.T, request string, route *model.Route, in generatedIngress) {
	checks := routecheck.Checks(route)
	var specs string
	for _, o := range c.migration.Objects {
		isApplied := func(check routecheck.Check) bool { return check.Object == o.Metadata.Namespace+"/"+o.Metadata.Name }
		if o.Kind == snapshot.KindEdgePolicy && slices.ContainsFunc(checks, isApplied) {
			specs += report.CompactJSON(o.Spec)
		}
	}
	if len(checks) != len(in.access) || slices.ContainsFunc(in.access, func(value string) bool { return !strings.Contains(specs, value) }) {
		t.Fatalf("%s reaches a Service of Ingress %s with the checks %v of %s, want %q", request, in.name, checks, specs, in.access)
	}
}

func (c conversion) checkRequest(t *rapid.T, hostname, path string) {
	request := hostname + path
	oldRoute, newRoute := routeOf(c.before, hostname, path), routeOf(c.after, hostname, path)
	oldPath, oldIngress := c.served(oldRoute)
	newPath, newIngress := c.served(newRoute)
	if newPath != nil {
		c.checkAccess(t, request, newRoute, newIngress)
	}
	if oldPath == nil && newPath == nil || oldPath != nil && newPath != nil && *oldPath == *newPath {
		return
	}
	failures := slices.Concat(c.migration.Closed, c.migration.Lost)
	lines := slices.Concat(failures, c.migration.Notes)
	isClosed := newRoute != nil && newPath == nil
	losesChecks := newPath != nil && len(oldIngress.access) > 0 && oldIngress.name != newIngress.name
	if isClosed || losesChecks { // A note is not enough, because the command would exit with 0.
		lines = failures
	}
	closedByAnother := isClosed && slices.ContainsFunc(c.migration.Closed, func(line string) bool {
		return strings.Contains(line, " "+newRoute.Source.Namespace+"/") && strings.Contains(line, "example.com")
	})
	isReported := names(lines, oldPath) || names(lines, newPath) || closedByAnother
	if couldServe(c.after, oldPath, path) && couldServe(c.before, newPath, path) && oldPath.host == newPath.host && !losesChecks {
		isReported = names(failures, oldPath) || names(failures, newPath) || slices.ContainsFunc(lines, func(line string) bool {
			return strings.Contains(line, fmt.Sprintf("the paths of host %q are now tried in this order", oldPath.host))
		})
	}
	if !isReported {
		output, _ := c.migration.YAML()
		t.Fatalf("%s went to %+v and now goes to %+v (closed: %t), but the report does not say so.\n%+v\n%s\n%s",
			request, oldPath, newPath, isClosed, c.generated, composetest.Problems(c.after), output)
	}
}

// The daemon's own code builds the routes of the Ingresses, and those of their conversion.
func TestEveryDifferenceOfAConversionIsReported(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := convertGenerated(t)
		for range 60 {
			path := oneOf(t, "start", "", "/api", "/API", "/apix", "/static", "/a.b", "/axb", "/c++", "/cc") +
				oneOf(t, "rest", "", "", "/", "/v1", "/v2", "/v1/x", "/v12", "/app.js", "/.*")
			if path != "" {
				c.checkRequest(t, oneOf(t, "hostname", "a.example.com", "a.example.com", "b.example.com", "c.example.com"), path)
			}
		}
	})
}

func TestAPathIsARegexIfAnotherIngressTurnsThemOnForItsHost(t *testing.T) {
	m := translate(t, newIngress(t, "api", "a.test", "/api(/|$)(.*)", "rewrite-target", "/$2"), newIngress(t, "files", "a.test", "/static/.*"))
	if got := report.CompactJSON(m.Objects); !strings.Contains(got, `"type":"PathPrefix","value":"/static"`) {
		t.Errorf("the prefix /static is missing from %s", got)
	}
	if len(m.Lost) != 1 || !strings.Contains(m.Lost[0], "shop/files: path /static/.* is a regular expression only because") {
		t.Errorf("the path should be listed, but the list is %q", m.Lost)
	}
}

// The daemon answers such a path with 503, so the conversion must not open it.
func TestAnOlderOpenPathDoesNotHideARestrictedDuplicate(t *testing.T) {
	open, restricted := newIngress(t, "open", "a.test", "/"), newIngress(t, "guarded", "a.test", "/", "allowlist-source-range", "10.0.0.0/8")
	restricted.Created = open.Created.Add(time.Hour)
	if m := translate(t, open, restricted); len(m.Closed) != 1 {
		t.Errorf("the path should fail closed, but the closed rules are %q", m.Closed)
	}
}
