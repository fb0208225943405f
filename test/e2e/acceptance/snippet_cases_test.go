package acceptance

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"headgate/gateway/snippet"
	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

// snippetCase is a row of the tables testdata/snippets-*.tsv. A case has snippets, requests, and assertions about each request. It uses its
// own host, <id>.test.
type snippetCase struct {
	id, path, pathType   string
	hosts                []string
	snippets             map[string]string // by annotation name
	otherAnnotations     []string          // each of the form "name value"
	requests, assertions []string          // assertions[i] belongs to requests[i]
	alsoOnPlainNginx     bool              // the case also runs against plain nginx, which must give the same results
}

func snippetCases(t *testing.T) []snippetCase {
	t.Helper()
	var cases []snippetCase
	for _, file := range []string{"testdata/snippets-common.tsv", "testdata/snippets-details.tsv"} {
		text, err := os.ReadFile(file)
		product.Must(t, err)
		for line := range strings.Lines(string(text)) {
			id, _, _ := strings.Cut(line, "\t")
			isCommentOrHeading := line[0] == '#' || id == "id"
			if !isCommentOrHeading {
				cases = append(cases, readSnippetCase(strings.ToLower(id), strings.TrimSpace(line)))
			}
		}
	}
	return cases
}

// readSnippetCase parses a row. These are its tab-separated columns, each with an example:
//
//	0  ID                                     S22
//	1  annotations that hold the snippets     configuration-snippet
//	2  path, path type, other annotations     / Prefix
//	3  snippets                               return 302 https://new.example.test$request_uri;
//	4  requests, separated by " || "          GET /a?b=1
//	5  their assertions, separated likewise   status 302 && no backend
//
// Further columns hold remarks. If the last column is "nginx", the case also runs against plain nginx.
func readSnippetCase(id, line string) snippetCase {
	// Replace the tables' hostname with the case's own, and decode the escapes for a backslash and a line break.
	line = strings.NewReplacer("app.example.test", id+".test", `\\`, `\`, `\n`, "\n").Replace(line)
	cells := strings.Split(line, "\t")
	annotationNames := strings.Split(cells[1], " + ") // such as "server-snippet + configuration-snippet"
	settings := strings.Split(cells[2], ", ")         // "PATH PATHTYPE", followed by the other annotations
	snippets := strings.Split(cells[3], "\n---\n")    // one for each of these annotations
	requests, assertions := cells[4], cells[5]
	c := snippetCase{
		id: id, hosts: []string{id + ".test"}, snippets: map[string]string{}, otherAnnotations: settings[1:],
		requests: strings.Split(requests, " || "), assertions: strings.Split(assertions, " || "),
		alsoOnPlainNginx: cells[len(cells)-1] == "nginx",
	}
	c.path, c.pathType, _ = strings.Cut(settings[0], " ")
	for i, name := range annotationNames {
		c.snippets[name] = snippets[i]
	}
	// A request may name another host, which then needs an Ingress too.
	for _, host := range regexp.MustCompile(`\| Host: (\S+)`).FindAllStringSubmatch(requests, -1) {
		c.hosts = append(c.hosts, host[1])
	}
	return c
}

// manifest returns one Ingress for each host of the case. http-snippet and main-snippet are left out, because they go into the ConfigMap.
func (c snippetCase) manifest() string {
	const prefix = "nginx.ingress.kubernetes.io/"
	values := map[string]string{}
	for name, text := range c.snippets {
		if strings.Contains(name, "/") { // The name already has a prefix, such as "headgate.io/".
			values[name] = text
		} else if name != "http-snippet" && name != "main-snippet" {
			values[prefix+name] = text
		}
	}
	for _, other := range c.otherAnnotations {
		name, value, _ := strings.Cut(other, " ")
		values[prefix+name] = cmp.Or(value, "http://auth.default.svc/") // the tables list auth-url without a value
		if name == "auth-type" {
			values[prefix+"auth-secret"] = "users"
		}
	}
	text, _ := json.Marshal(values)
	var manifests []string
	for i, host := range c.hosts {
		uniqueName := c.id + strings.Repeat("x", i) // such as s22, s22x and s22xx
		manifests = append(manifests, ingress(uniqueName, host, c.path, c.pathType, "app", "annotations: "+string(text)))
	}
	return join(manifests...)
}

// takeLast returns a backend's latest request, or nil, and clears its history. It copies Host into the headers, so that assertions can
// test it.
func takeLast(server backendServer) *backend.Request {
	last := server.Last()
	server.Reset()
	if last != nil {
		last.Header.Set("Host", last.Host)
	}
	return last
}

// respondWithPage serves a small HTML page. The request header X-Want-Header adds response headers, and X-Want-Status sets the status,
// optionally only for one path. The status is not changed for authentication subrequests, which have X-Sent-From.
// Examples are "X-Want-Header: A: 1 ++ B: 2" and "X-Want-Status: 404 /missing".
func respondWithPage(w http.ResponseWriter, r *http.Request) {
	w.Header().Add("X-Powered-By", "demo")
	w.Header().Add("X-Auth-User", "ann")
	for line := range strings.SplitSeq(r.Header.Get("X-Want-Header"), " ++ ") {
		if name, value, ok := strings.Cut(line, ": "); ok {
			w.Header().Add(name, value)
		}
	}
	wanted, path, _ := strings.Cut(r.Header.Get("X-Want-Status"), " ")
	pathMatches := path == "" || path == r.URL.Path
	isAuthRequest := r.Header.Get("X-Sent-From") != ""
	if status, err := strconv.Atoi(wanted); err == nil && pathMatches && !isAuthRequest {
		w.WriteHeader(status)
	}
	_, _ = io.WriteString(w, `<html><head></head><body><a href="/x">a page</a></body></html>`)
}

// exchange holds the response to one request, and the requests that the backend and the authentication server received.
// The status is 0 if there was no response.
type exchange struct {
	httpclient.Response
	atBackend, atAuthServer *backend.Request
}

// sendTableRequest sends a request that is given in the tables' notation, such as "GET /a | X-Key: 1 | from: 192.0.2.1".
// "from" sets the client IP.
func sendTableRequest(t *testing.T, address, host, notation string) httpclient.Response {
	t.Helper()
	lines := strings.Split(notation, " | ")
	method, target, _ := strings.Cut(lines[0], " ")
	request := httpclient.Request{Method: method, URL: "http://" + address + target}
	if method == http.MethodPost {
		request.Body = "a body"
	}
	for _, line := range lines[1:] {
		request.Header = append(request.Header, strings.Replace(line, "from: ", "X-Forwarded-For: ", 1))
	}
	got := httpclient.Client{Header: []string{"Host: " + host, "Connection: close"}}.Do(t.Context(), request)
	if got.Status == 0 { // some snippets close the connection on purpose
		return httpclient.Response{Body: got.Err.Error()}
	}
	return got.Must(t)
}

// hasHeader reports whether h has the header "Name: value". If line is only a name, any value matches.
func hasHeader(h http.Header, line string) bool {
	name, value, withValue := strings.Cut(line, ": ")
	return slices.ContainsFunc(h.Values(name), func(v string) bool { return !withValue || v == value })
}

// satisfies evaluates one assertion from the tables. The first word is the kind of the assertion:
//   - "status 403", "header X-Key: 1" and "body has TEXT" test the response.
//   - "backend" means that the backend got the request. "up X-Key: 1" and "uri /a" test the headers and the URI that it got.
//   - "auth X-Key: 1" tests the headers that the authentication server got.
//   - "no" negates the rest of the assertion, as in "no header Server".
//
// Any other kind, such as "problem", is about headgate itself instead of the exchange. The callback checkOther evaluates it.
func (e exchange) satisfies(assertion string, checkOther func(kind, rest string) bool) bool {
	kind, rest, _ := strings.Cut(assertion, " ")
	switch kind {
	case "no":
		// A negation must not pass merely because the response or the backend's request is missing.
		lacksBackendRequest := strings.HasPrefix(rest, "up ") && e.atBackend == nil
		return !e.satisfies(rest, checkOther) && e.Status != 0 && !lacksBackendRequest
	case "status":
		return strconv.Itoa(e.Status) == rest
	case "header":
		return hasHeader(e.Header, rest)
	case "body":
		return strings.Contains(e.Body, strings.TrimPrefix(rest, "has "))
	case "backend":
		return e.atBackend != nil
	case "up":
		return e.atBackend != nil && hasHeader(e.atBackend.Header, rest)
	case "uri":
		return e.atBackend != nil && e.atBackend.URI == rest
	case "auth":
		return e.atAuthServer != nil && hasHeader(e.atAuthServer.Header, rest)
	}
	return checkOther(kind, rest)
}

// run sends the case's requests to a gateway, and checks the assertions of each request. " && " separates these assertions.
func (c snippetCase) run(t *testing.T, address string, app, auth backendServer, checkOther func(kind, rest string) bool) {
	t.Helper()
	for i, request := range c.requests {
		e := exchange{Response: sendTableRequest(t, address, c.hosts[0], request), atBackend: takeLast(app), atAuthServer: takeLast(auth)}
		for assertion := range strings.SplitSeq(c.assertions[i], " && ") {
			if !e.satisfies(assertion, checkOther) {
				received := cmp.Or(e.atBackend, &backend.Request{})
				t.Errorf("%s: not true: %s\nanswer: %d %v %.80q\nbackend: %s %v",
					request, assertion, e.Status, e.Header, e.Body, received.URI, received.Header)
			}
		}
	}
}

// Cases that are marked "nginx" also run against plain nginx, to verify their expectations.
func TestSnippetCases(t *testing.T) {
	t.Parallel()
	cases := snippetCases(t)
	var httpSnippet, mainSnippet string
	manifests := []string{usersSecret("users", "auth", passwordFile)}
	for _, c := range cases {
		httpSnippet += c.snippets["http-snippet"]
		mainSnippet += c.snippets["main-snippet"]
		manifests = append(manifests, c.manifest())
	}
	// The http-snippets and main-snippets of all cases go into one ConfigMap. It is named after the case s60, because that case expects a
	// problem (a reported mistake) about its main-snippet, and the test finds a case's problems by the name of the object.
	manifests = append(manifests,
		fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: s60}, data: {http-snippet: %q, main-snippet: %q}}",
			httpSnippet, mainSnippet))
	// Start with an empty ConfigMap, which g.apply replaces below. Trusting loopback lets X-Forwarded-For set the client IP.
	empty := map[string]string{"case.yaml": entries{}.asConfigMap("s60")}
	g := startWithFiles(t, empty, trustLoopbackProxies+"compat: {ingressNginx: {configMap: default/s60}}\n")
	app := g.startBackend("app", httptest.NewServer, respondWithPage)
	auth := g.startBackend("auth", httptest.NewServer, respondWithPage)
	all := join(append(manifests, g.service("app"), g.service("auth"))...)
	g.apply(all)
	var problems map[string]string
	// Wait for three signs that the gateway has processed everything:
	//   - The case bad-regex has a problem, so nginx has checked the regular expressions.
	//   - s60 has its problem, so the ConfigMap has been read.
	//   - s46 has no problem, so the variable that it takes from the ConfigMap's http-snippet is known.
	g.await("the problems are reported", func() bool {
		problems = g.problemMessages()
		return problems["bad-regex"] != "" && strings.Contains(problems["s60"], "main-snippet") && problems["s46"] == ""
	}, &problems)
	g.Settle(t)
	for _, c := range cases {
		g.subtest(c.id, func(t *testing.T) {
			if strings.HasPrefix(c.id, "rule-") { // these cases have ModSecurity rules
				needDebianModule(t, "ModSecurity")
			}
			checkHeadgateAssertion := func(kind, rest string) bool {
				switch kind {
				case "setting": // The output of `headgate explain` must contain the text.
					return strings.Contains(g.Output("explain", "http://"+c.hosts[0]+"/"), rest)
				case "port": // "port 9000 closed" means that nginx.conf has no listen directive for that port.
					return !regexp.MustCompile(`listen [^;/]*\b` + strings.Fields(rest)[0] + `\b`).MatchString(g.NginxConf())
				}
				// "problem TEXT" means that the case's object has a problem whose message contains the text.
				return kind == "problem" && problems[c.id] != "" && strings.Contains(problems[c.id], rest)
			}
			c.run(t, g.HTTP, app, auth, checkHeadgateAssertion)
			expectsProblem := strings.Contains(strings.Join(c.assertions, " "), "problem")
			hasUnexpectedProblem := problems[c.id] != "" && !expectsProblem
			if t.Failed() || hasUnexpectedProblem {
				t.Errorf("problems: %s", problems[c.id])
			}
		})
	}
	// Snippets are translated, so none of their text may appear in nginx.conf. These are sample words from the tables' snippets.
	if text := regexp.MustCompile(`X-Tenant|coffee|robots|k-100|</head>|demobot`).FindString(g.NginxConf()); text != "" {
		t.Errorf("nginx.conf holds %q of a snippet", text)
	}

	// Plain nginx knows no annotations, so it gets only the cases that need nothing but their snippets.
	cases = slices.DeleteFunc(cases, func(c snippetCase) bool { return !c.alsoOnPlainNginx || len(c.otherAnnotations) > 0 })
	plainNginxAddress := g.startPlainNginx(httpSnippet, cases)
	skipHeadgateAssertions := func(string, string) bool { return true }
	for _, c := range cases {
		t.Run("nginx/"+c.id, func(t *testing.T) { c.run(t, plainNginxAddress, app, auth, skipHeadgateAssertions) })
	}
}

func (g *gateway) problemMessages() map[string]string {
	byName := map[string]string{}
	for _, p := range g.Status(g.t).Problems {
		byName[p.Name] += p.Message + "\n"
	}
	return byName
}

// startPlainNginx starts Debian's nginx with the snippets pasted in as ingress-nginx would paste them, and returns its address.
func (g *gateway) startPlainNginx(httpSnippet string, cases []snippetCase) string {
	t := g.t
	dir := t.TempDir()
	address := product.FreeAddress(t)
	conf := fmt.Sprintf(`daemon off; master_process off; pid pid; events {} http {
		access_log off; port_in_redirect off; server_names_hash_bucket_size 128; set_real_ip_from 127.0.0.0/8; real_ip_header X-Forwarded-For;
		client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t; root t; proxy_http_version 1.1;
		upstream upstream_balancer { server %s; } %s`, g.echo("app").Address, httpSnippet)
	for _, c := range cases {
		conf += fmt.Sprintf(
			"server { listen %s; server_name %s; %s\nlocation %s { proxy_set_header Host $host; %s\nproxy_pass http://upstream_balancer; } }\n",
			address, strings.Join(c.hosts, " "), c.snippets[snippet.Server], c.path, c.snippets[snippet.Configuration])
	}
	product.Must(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(conf+"}"), 0o600))
	cmd := exec.CommandContext(t.Context(), "/usr/sbin/nginx", "-p", dir, "-c", "nginx.conf", "-e", "stderr", "-g", "error_log stderr;")
	log := &testlog.Buffer{}
	cmd.Stderr = log
	product.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	// Any response proves that nginx is up, so the host of any case will do.
	g.await("plain nginx answers", func() bool { return sendTableRequest(t, address, "s22.test", "GET /").Status != 0 }, log)
	return address
}

// The manual's compatibility page cites TestSnippetCases for many directives. Each of them must really occur in a case.
func TestSnippetCasesAreComplete(t *testing.T) {
	t.Parallel()
	var all string
	for _, c := range snippetCases(t) {
		all += fmt.Sprint(c.snippets)
	}
	for _, d := range snippet.Directives() {
		if d.Test == "TestSnippetCases" && !regexp.MustCompile(`\b`+d.Name+`[ ;]`).MatchString(all) {
			t.Errorf("no case has directive %s", d.Name)
		}
	}
	for _, a := range snippet.Typed() {
		if !strings.Contains(all, snippet.TypedPrefix+a.Name+":") {
			t.Errorf("no case has annotation %s", a.Name)
		}
	}
}
