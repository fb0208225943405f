package howto

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/markdown"
	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// wholeSite names the subtest that follows the recipes for a whole host or Gateway, on a site with every kind of route.
const wholeSite = "whole-site"

// recipe is advice of the manual whose effect is not limited to one route.
type recipe struct {
	page, heading string
	// follow takes the steps from the section's text.
	follow func(section)
	// proof are commands that print want once the recipe is in force. It may be empty if the recipe stops some routes.
	proof, want string
	// stops lists the kinds of routes that no longer work, and warning is the text with which the section announces that.
	stops, warning string
}

const (
	reload  = "headgate reload"
	restart = "systemctl restart headgate"
	// updateRoles needs no copy of the file, because the edge host is also the workstation here.
	updateRoles = "headgate bootstrap --config /etc/headgate/headgate.yaml"

	printStatusCode = "ip netns exec outside curl -ks -o /dev/null -w '%{http_code}' --max-time 3 "
	printHeaders    = "curl -ksi https://shop.example.com/ "

	policyWarning = "stops TCP, UDP and TLS routes for all clients"
)

func recipes() []recipe {
	return slices.Concat(accessRecipes(), httpRecipes(), hostRecipes())
}

func accessRecipes() []recipe {
	const policies = "applications/policies.md"
	return []recipe{
		{
			page: policies, heading: "Block IP addresses and countries (GeoIP)",
			follow: func(s section) { s.save("block:"); s.run(reload) },
			proof: printStatusCode + "--interface 198.51.100.7 https://shop.example.com/; " +
				printStatusCode + "--interface 198.51.100.7 --connect-to ::192.0.2.10: https://passthrough.example.com/",
			want: "403000",
		},
		{
			page: policies, heading: "Attach a policy",
			follow: func(s section) { s.set("policies: [{use: platform/office, namespaces: [team-*]}]"); s.run(reload) },
			proof:  "headgate status | tr -s ' \n' ' '", want: "EdgePolicy platform/office checks the requests of Ingress team-a/passthrough",
			stops: "TCPRoute TLSRoute UDPRoute passthrough", warning: policyWarning,
		},
		{
			page: policies, heading: "Attach a policy",
			follow: func(s section) { s.annotateGateway(s.span("headgate.io/policies: own, platform/office")) },
			stops:  "TCPRoute TLSRoute UDPRoute", warning: policyWarning,
		},
		{
			page: policies, heading: "Delegate paths to teams",
			follow: func(s section) { s.apply("delegate:"); s.annotateGateway("headgate.io/policies: paths") },
			proof:  "headgate explain http://route.example.org/", want: "platform/paths",
		},
		{
			page: "applications/authentication.md", heading: "auth-url",
			follow: func(s section) {
				s.span("globalAuth.url")
				s.merge("globalAuth: {url: 'http://web.shop.svc/check'}")
				s.run(reload)
			},
			stops: "passthrough", warning: "each one with `ssl-passthrough`, must first opt out",
		},
		{
			page: "applications/authentication.md", heading: "auth-url",
			follow: func(s section) {
				optOut := strings.Replace(s.span(`enable-global-auth: "false"`), ": ", "=", 1)
				s.run("kubectl -n team-a annotate ingress passthrough nginx.ingress.kubernetes.io/" + optOut)
				s.merge("globalAuth: {url: 'http://web.shop.svc/check'}")
				s.run(reload)
			},
			proof: "headgate explain https://shop.example.com/", want: "web.shop.svc",
		},
		{
			page: "applications/client-ip.md", heading: "Accept the PROXY protocol",
			follow: func(s section) {
				s.set("listeners.proxyProtocol: true")
				s.merge("trustedProxies: [10.0.0.0/8]")
				s.run(reload)
			},
			stops: "Ingress passthrough", warning: "Every connection must then begin with the header",
		},
		{
			page: "applications/client-ip.md", heading: "Trusted proxies",
			follow: func(s section) { s.save("trustedProxies:"); s.run(reload) },
			proof:  "ip address add 10.0.0.1/32 dev lo; " + printHeaders + "--interface 10.0.0.1 -H 'X-Forwarded-For: 203.0.113.9'",
			want:   "X-Real-Ip: 203.0.113.9",
		},
		{
			page: "applications/gateway-api.md", heading: "Route to a Service in another namespace",
			follow: func(s section) {
				s.set("upstreams: {requireReferenceGrants: true}")
				s.run("headgate bootstrap; " + restart)
			},
		},
		{page: "applications/waf.md", heading: "Block suspicious requests", follow: section.followBlocks},
		{
			page: "applications/validation.md", heading: "Install the admission webhook",
			follow: func(s section) {
				s.save("webhook:")
				s.run(updateRoles)
				s.runBlock(restart)
				s.runBlock("webhook install")
			},
			proof: "kubectl -n shop create ingress copy --class headgate --rule 'shop.example.com/*=web:80' --dry-run=server", want: "denied",
		},
	}
}

func httpRecipes() []recipe {
	const certificates, tasks = "applications/certificates.md", "applications/common-tasks.md"
	return []recipe{
		{
			page: certificates, heading: "Change the default certificate",
			follow: func(s section) {
				s.save("defaultCertificate:")
				s.run(restart)
				s.awaitOutput("headgate status | tr -s ' \n' ' '", "to grant only this Secret, run `headgate bootstrap --config")
				s.run("cp /etc/headgate/headgate.yaml .")
				s.followBlocks()
				s.awaitOutput("kubectl auth can-i list secrets -n shop --as system:serviceaccount:headgate-system:headgate", "no")
			},
			proof: "curl -kv https://192.0.2.10/", want: "CN=*.example.com",
		},
		{
			page: certificates, heading: "TLS versions, ciphers and HSTS",
			follow: func(s section) { s.merge(nest(s.span("tls.protocols") + ": " + s.span("[TLSv1.3]"))); s.run(reload) },
			proof:  printStatusCode + "--tls-max 1.2 https://shop.example.com/", want: "000",
		},
		{page: certificates, heading: "Turn on ACME", follow: section.followBlocks},
		{page: "applications/protocols.md", heading: "Enable HTTP/3", follow: section.followBlocks},
		{
			page: "applications/troubleshooting.md", heading: "A request header does not reach the pod",
			follow: func(s section) {
				s.set("headers.underscores: true")
				s.set("headers.ignoreInvalid: false")
				s.run(reload)
			},
			proof: printHeaders + "-H 'A_b.c: kept'", want: "kept",
		},
		{
			page: "operations/nginx-directives.md", heading: "Add a global header",
			follow: func(s section) { s.followBlocks(); s.run(reload) },
			proof:  printHeaders, want: "x-edge: edge1",
		},
		{
			page: tasks, heading: "Set a default backend", follow: section.followBlocks,
			proof: "curl -s http://192.0.2.10/", want: "Hostname: web-0",
		},
		{
			page: tasks, heading: "Apply an allowlist, rate limit or authentication to one path", follow: section.followBlocks,
			proof: printStatusCode + "--interface 198.51.100.7 https://shop.example.com/admin", want: "403",
		},
		{
			page: tasks, heading: "Proxy to an external service",
			follow: func(s section) { s.apply("ExternalName") },
			proof:  "curl -s -H 'Host: blog.example.com' http://192.0.2.10/", want: "Host: blog.example.net",
		},
	}
}

func hostRecipes() []recipe {
	const monitoring, services = "operations/monitoring.md", "applications/load-balancer-services.md"
	return []recipe{
		{
			page: monitoring, heading: "access log",
			follow: func(s section) {
				s.run("install -d -o nobody /var/log/headgate") // as the package does
				s.save("accessLog:")
				s.run(reload)
			},
			proof: printHeaders + "-A logged -o /dev/null; cat /var/log/headgate/access.log", want: "logged",
		},
		{page: monitoring, heading: "Tracing", follow: func(s section) { s.save("tracing:"); s.run(reload) }},
		{
			page: monitoring, heading: "Prometheus", follow: func(s section) { s.save("remote:"); s.run(restart) },
			proof: "ss -ltn", want: "192.0.2.11:9789",
		},
		{
			page: "operations/dashboard-and-api.md", heading: "Expose the dashboard",
			follow: func(s section) { s.save("dashboard:"); s.run(restart) },
		},
		{page: "operations/ingress-classes.md", heading: "Give the class its address", follow: section.followBlocks},
		{
			page: services, heading: "tcp-services and udp-services",
			follow: func(s section) { s.save("tcpServices:"); s.run(updateRoles + "; " + restart) },
		},
		{
			page: "applications/client-ip.md", heading: "Direct server return",
			follow: func(s section) { s.save("directReturn:"); s.run(reload) },
		},
		{
			page: "operations/ipv6.md", heading: "Dual-stack LoadBalancer Services",
			follow: func(s section) { s.save("pools:"); s.run(reload) },
			proof:  "headgate services", want: "2001:db8::20",
		},
	}
}

// section is the text of one second-level heading, together with the host on which its steps run.
type section struct {
	*host
	text string
}

// readSection returns the first section whose heading contains the words.
func (h *host) readSection(page, words string) section {
	for _, text := range strings.Split(product.Read(h.t, "../../../docs/"+page), "\n## ")[1:] {
		if heading, _, _ := strings.Cut(text, "\n"); strings.Contains(heading, words) {
			return section{h, text}
		}
	}
	h.t.Fatalf("%s has no heading with %q", page, words)
	return section{}
}

func (s section) block(containing string) markdown.Block {
	blocks, _ := markdown.Split(s.text)
	i := slices.IndexFunc(blocks, func(b markdown.Block) bool { return strings.Contains(b.Text, containing) })
	if i < 0 {
		s.t.Fatalf("the section has no code block with %q", containing)
	}
	return blocks[i]
}

// span returns text, and fails the test unless the section prints it as inline code.
func (s section) span(text string) string {
	if !strings.Contains(s.text, "`"+text+"`") {
		s.t.Fatalf("the section does not say `%s`", text)
	}
	return text
}

// followBlocks saves the section's files and runs its commands, except for those that only show a result.
func (s section) followBlocks() {
	blocks, _ := markdown.Split(s.text)
	for i, b := range blocks {
		showsResult := b.Language == "text" || i+1 < len(blocks) && blocks[i+1].Language == "text"
		switch {
		case showsResult:
		case b.Language == "sh":
			s.run(b.Text)
		default:
			s.save(b.Text)
		}
	}
}

// save replaces the whole file unless the block says "Add to", as the manual tells its readers.
func (s section) save(containing string) {
	b := s.block(containing)
	match := fileComment.FindStringSubmatch(b.Text)
	if match == nil {
		s.t.Fatalf("the block does not name its file:\n%s", b.Text)
	}
	s.runStep(Step{Block: b, File: match[2], Merge: match[1] != ""})
}

func (s section) apply(containing string) {
	s.writeFile("recipe.yaml", s.block(containing).Text)
	s.run("kubectl apply -f recipe.yaml")
}

func (s section) run(commands string)        { s.mustRun(commands) }
func (s section) runBlock(containing string) { s.run(s.block(containing).Text) }
func (s section) set(setting string)         { s.merge(nest(s.span(setting))) }

func (s section) merge(keys string) {
	s.runStep(Step{Block: markdown.Block{Text: keys}, File: "/etc/headgate/headgate.yaml", Merge: true})
}

func (s section) annotateGateway(annotation string) {
	s.run("kubectl -n platform annotate gateway edge '" + strings.Replace(annotation, ": ", "=", 1) + "'")
}

func (s section) awaitOutput(commands, want string) {
	s.t.Helper()
	product.Within(s.t, *outputTimeout, func() error {
		if output, _ := s.host.run(commands); !strings.Contains(output, want) {
			return fmt.Errorf("%s does not print %q:\n%s", commands, want, output)
		}
		return nil
	})
}

// nest turns a setting such as "tls.protocols: [TLSv1.3]" into YAML.
func nest(setting string) string {
	return regexp.MustCompile(`^(\w+)\.(.*)`).ReplaceAllString(setting, "$1: {$2}")
}

func followRecipes(t *testing.T) {
	h := newHost(t)
	h.startClusterWithGatewayAPI()
	h.startServersOfTheWholeSite()
	h.mustRun(`source "$TESTDATA/functions.sh"; source "$TESTDATA/whole-site.sh"`)
	for _, r := range recipes() {
		t.Run(r.heading, func(t *testing.T) {
			recipeHost := *h
			recipeHost.t = t
			recipeHost.followRecipe(r)
		})
	}
}

func (h *host) followRecipe(r recipe) {
	defer func() {
		if h.t.Failed() {
			output, _ := h.run(`headgate status; headgate services; tail -n 15 "$SCRATCH"/*.log`)
			h.t.Logf("the state of the host:\n%s", output)
		}
		h.mustRun(`source "$TESTDATA/whole-site-reset.sh"`)
	}()
	s := h.readSection(r.page, r.heading)
	if !strings.Contains(s.text, r.warning) {
		h.t.Errorf("the section lacks the warning %q", r.warning)
	}
	product.Within(h.t, *outputTimeout, func() error { return h.checkStoppedRoutes("") })
	r.follow(s)
	if r.proof != "" {
		s.awaitOutput(r.proof, r.want)
	}
	if r.stops != "" {
		product.Within(h.t, *outputTimeout, func() error { return h.checkStoppedRoutes(r.stops) })
	}
	// A recipe may leave the host degraded, for example because the lab lacks its CA. The routes decide, whatever the exit code.
	output, _ := h.run("timeout 15 headgate status --wait")
	h.t.Log(output)
	product.Must(h.t, h.checkStoppedRoutes(r.stops))
}

// startServersOfTheWholeSite starts the endpoints that testdata/whole-site.sh names, and the site behind an ExternalName.
func (h *host) startServersOfTheWholeSite() {
	h.startGRPCServer()
	h.startServer(":8443", whoami("tls"), *testcert.Issue(nil, "pod"))
	h.startServer(":80", whoami("external"))
	pebble.ServeNames(h.t, nameServer, outsideAddress)
	var socket net.PacketConn
	product.Must(h.t, h.outside.Do(func() (err error) {
		socket, err = net.ListenPacket("udp", outsideAddress+":5353")
		return err
	}))
	h.t.Cleanup(func() { _ = socket.Close() })
	go func() {
		datagram := make([]byte, 1)
		for _, from, err := socket.ReadFrom(datagram); err == nil; _, from, err = socket.ReadFrom(datagram) {
			_, _ = socket.WriteTo(datagram, from)
		}
	}()
}

// checkStoppedRoutes tries each kind of route once, from a client in the office network. want lists those that must fail, sorted.
func (h *host) checkStoppedRoutes(want string) error {
	const ownAddressOfGateway, addressOfService = "192.0.2.22", "192.0.2.23"
	results := map[string]error{
		"Ingress":      h.tryHTTP(gatewayAddress, "https://shop.example.com/", ""),
		"passthrough":  h.tryHTTP(gatewayAddress, "https://passthrough.example.com/", "pod"),
		"HTTPRoute":    h.tryHTTP(ownAddressOfGateway, "http://route.example.org/", ""),
		"GRPCRoute":    h.tryGRPC(ownAddressOfGateway),
		"TLSRoute":     h.tryHTTP(ownAddressOfGateway, "https://tls.example.org/", "pod"),
		"TCPRoute":     h.tryHTTP(ownAddressOfGateway, "http://tcp:5432/", ""),
		"UDPRoute":     h.tryUDP(ownAddressOfGateway + ":53"),
		"LoadBalancer": h.tryHTTP(addressOfService, "http://service:8000/", ""),
	}
	maps.DeleteFunc(results, func(_ string, err error) bool { return err == nil })
	if stopped := strings.Join(slices.Sorted(maps.Keys(results)), " "); stopped != want {
		return fmt.Errorf("the routes that fail are %q, want %q: %v", stopped, want, results)
	}
	return nil
}

func (h *host) officeClient(address string) httpclient.Client {
	return httpclient.Client{HTTP: address, HTTPS: address, Dial: h.outside.Dial, Timeout: 3 * time.Second}
}

// tryHTTP also checks the common name of the server's certificate, unless that is "".
func (h *host) tryHTTP(address, url, commonName string) error {
	response := h.officeClient(address).Get(h.t.Context(), url)
	if err := response.Expect(http.StatusOK); err != nil || commonName == "" || response.CommonName() == commonName {
		return err
	}
	return fmt.Errorf("the certificate is that of %s", response.CommonName())
}

func (h *host) tryGRPC(address string) error {
	client := h.officeClient(address)
	client.Protocol = httpclient.HTTP2
	response := client.Do(h.t.Context(), httpclient.Request{
		Method: http.MethodPost, URL: "http://grpc.example.org/shop.Cart/Get", Header: []string{"Content-Type: application/grpc"},
	})
	if err := response.Expect(http.StatusOK); err != nil || response.Body != "" {
		return err
	}
	return errors.New("the response has no message, as with a gRPC error")
}

func (h *host) tryUDP(address string) error {
	conn, err := h.outside.Dial(h.t.Context(), "udp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(3 * time.Second)) // if this fails, so does the write
	if _, err = io.WriteString(conn, "?"); err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	return err
}
