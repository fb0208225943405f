package hostile

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"headgate/gateway/plan"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// badInput is a broken or unusual manifest file, with the expected behavior of the daemon. The same folder always contains good.yaml,
// whose host good.test must stay available.
type badInput struct {
	name, file, text string
	// problemOrigin is a prefix of the expected problem's location, such as "x.yaml:4", and the problem's text must contain each of the
	// strings in words. If problemOrigin is empty, problems are not checked.
	problemOrigin string
	words         []string
	// serves lists further expected responses, each as "HOST PATH → STATUS BACKEND". BACKEND is left out if the gateway responds itself.
	serves []string
	// refusedHost is a host for which `headgate explain` must predict a 503. The test sends no real request, because that request could leave
	// the machine if the gateway failed to reject it.
	refusedHost string
}

func goodIngress() string { return ingress("beside", "beside.test", prefix("/", "good")) }

const goodIngressServed = "beside.test / → 200 good"

func objectYAML(kind, apiVersion, metadata, rest string) string {
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: %s\n%s", apiVersion, kind, metadata, rest)
}

func badInputs() []badInput {
	ingressYAML := func(metadata, rest string) string {
		return objectYAML("Ingress", "networking.k8s.io/v1", metadata, rest)
	}
	rule := func(host, path string) string {
		return "spec: {ingressClassName: edge, rules: [{host: " + host + ", http: {paths: [{path: " + path +
			", pathType: Prefix, backend: {service: {name: good, port: {number: 80}}}}]}}]}\n"
	}
	return []badInput{
		{
			name: "a broken file", file: "x.yaml", text: "apiVersion: v1\nkind: Service\nmetadata: {name: x\n  a: [\n", problemOrigin: "x.yaml:",
			words: []string{"not YAML"},
		},
		{
			name: "a tab", file: "x.yaml", text: "apiVersion: v1\nkind: Service\nmetadata:\n\tname: x\n", problemOrigin: "x.yaml:4",
			words: []string{"not YAML"},
		},
		{
			name: "broken JSON", file: "x.json", text: "{\"apiVersion\": \"v1\",\n \"kind\": \"a\" \"b\"}", problemOrigin: "x.json:2",
			words: []string{"not JSON"},
		},
		{
			name: "binary garbage", file: "x.yaml", text: "\x7fELF\x02\x01\x01\x00\x00\xff\xfe\xfd",
			problemOrigin: "x.yaml:1", words: []string{"not YAML"},
		},
		{name: "bytes that are not UTF-8", file: "x.yaml", text: "kind: \xff\xfe\x80\n", problemOrigin: "x.yaml:1", words: []string{"not YAML"}},
		{name: "a sentence", file: "x.yaml", text: "hello, world\n", problemOrigin: "x.yaml:1", words: []string{"not a Kubernetes object"}},
		{name: "an empty file", file: "x.yaml", text: ""},
		{name: "comments alone", file: "x.yaml", text: "# nothing\n---\n# here\n"},
		{name: "nothing but document separators", file: "x.yaml", text: strings.Repeat("---\n", 10_000)},
		{name: "CRLF", file: "x.yaml", text: strings.ReplaceAll(goodIngress(), "\n", "\r\n"), serves: []string{goodIngressServed}},
		{name: "a byte order mark", file: "x.yaml", text: "\xef\xbb\xbf" + goodIngress(), serves: []string{goodIngressServed}},
		{
			name: "a key twice", file: "x.yaml", text: goodIngress() + ingressYAML("{name: twice, name: thrice}", rule("twice.test", "/")),
			problemOrigin: "x.yaml:", words: []string{"name", "already"},
		},
		{
			name: "an unknown kind", file: "x.yaml", text: goodIngress() + objectYAML("Sandwich", "v1", "{name: x}", ""),
			serves: []string{goodIngressServed},
		},
		{
			// The kind is in lower case, and the problem must suggest the right spelling.
			name: "a misspelt kind", file: "x.yaml",
			text: goodIngress() + objectYAML("ingress", "networking.k8s.io/v1", "{name: x}", rule("x.test", "/")), problemOrigin: "x.yaml:",
			words: []string{"kind: Ingress"}, serves: []string{goodIngressServed},
		},
		{
			name: "an unknown field", file: "x.yaml",
			text:          goodIngress() + ingressYAML("{name: x}", strings.Replace(rule("x.test", "/"), "pathType", "pathtype", 1)),
			problemOrigin: "x.yaml:",
			words:         []string{"pathtype"}, serves: []string{goodIngressServed},
		},

		// Values that YAML parses as a different type than the field needs. For example, off, yes and no are booleans. Where quotes would fix
		// the value, the problem must suggest them.
		{
			name: "a name that is a boolean", file: "x.yaml", text: goodIngress() + ingressYAML("{name: off}", rule("x.test", "/")),
			problemOrigin: "x.yaml:", words: []string{"metadata.name", "quotes"}, serves: []string{goodIngressServed},
		},
		{
			name: "a name that is a number", file: "x.yaml", text: goodIngress() + ingressYAML("{name: 123}", rule("x.test", "/")),
			problemOrigin: "x.yaml:", words: []string{"metadata.name", "quotes"}, serves: []string{goodIngressServed},
		},
		{
			name: "a name that is a float", file: "x.yaml", text: goodIngress() + ingressYAML("{name: 1e3}", rule("x.test", "/")),
			problemOrigin: "x.yaml:", words: []string{"metadata.name", "quotes"}, serves: []string{goodIngressServed},
		},
		{
			name: "a name that is null", file: "x.yaml", text: goodIngress() + ingressYAML("{name: ~}", rule("x.test", "/")),
			problemOrigin: "x.yaml:",
			words:         []string{"metadata.name"}, serves: []string{goodIngressServed},
		},
		{
			name: "a name that is a list", file: "x.yaml", text: goodIngress() + ingressYAML("{name: [a]}", rule("x.test", "/")),
			problemOrigin: "x.yaml:", words: []string{"metadata.name"}, serves: []string{goodIngressServed},
		},
		{
			name: "a namespace that is a boolean", file: "x.yaml",
			text: goodIngress() + ingressYAML("{name: x, namespace: yes}", rule("x.test", "/")), problemOrigin: "x.yaml:",
			words: []string{"metadata.namespace", "quotes"}, serves: []string{goodIngressServed},
		},
		{
			name: "a host that is a number", file: "x.yaml", text: goodIngress() + ingressYAML("{name: x}", rule("1.5", "/")),
			problemOrigin: "x.yaml:",
			words:         []string{"host", "quotes"}, serves: []string{goodIngressServed},
		},
		{
			name: "a path that is a boolean", file: "x.yaml", text: goodIngress() + ingressYAML("{name: x}", rule("x.test", "no")),
			problemOrigin: "x.yaml:", words: []string{"path", "quotes"}, serves: []string{goodIngressServed},
		},
		{
			name: "an annotation that is a boolean", file: "x.yaml",
			text: goodIngress() +
				ingressYAML("{name: x, annotations: {nginx.ingress.kubernetes.io/ssl-redirect: false}}", rule("x.test", "/")),
			problemOrigin: "x.yaml:", words: []string{"annotations", "quotes"}, serves: []string{goodIngressServed},
		},
		{
			name: "a kind that is a number", file: "x.yaml", text: goodIngress() + objectYAML("7", "v1", "{name: x}", ""), problemOrigin: "x.yaml:",
			words: []string{"kind"}, serves: []string{goodIngressServed},
		},
		{
			name: "metadata is a list", file: "x.yaml", text: goodIngress() + ingressYAML("[a]", rule("x.test", "/")), problemOrigin: "x.yaml:",
			words: []string{"metadata"}, serves: []string{goodIngressServed},
		},
		{
			name: "a port in quotes", file: "x.yaml",
			text: goodIngress() + objectYAML("Service", "v1", "{name: x}", `spec: {ports: [{port: "80"}]}`+"\n"), problemOrigin: "x.yaml:",
			words: []string{"spec.ports.port", "without quotes"}, serves: []string{goodIngressServed},
		},

		// Well-formed objects with invalid values.
		{
			name: "a path without a slash", file: "x.yaml", text: goodIngress() + ingressYAML("{name: x}", rule("x.test", "admin")),
			problemOrigin: "x.yaml:", words: []string{"paths[0].path", `"/admin"`}, serves: []string{goodIngressServed},
		},
		{
			name: "a path with a control byte", file: "x.yaml", text: goodIngress() + ingressYAML("{name: x}", rule("x.test", `"/a\nb"`)),
			problemOrigin: "x.yaml:", words: []string{"paths[0].path", "control byte"}, serves: []string{goodIngressServed, "x.test /a → 404"},
		},
		{
			name: "a path of 5000 bytes", file: "x.yaml",
			text: goodIngress() + ingressYAML("{name: x}", rule("x.test", "/"+strings.Repeat("a", 5000))), problemOrigin: "x.yaml:",
			words: []string{"paths[0].path", "5001 bytes"}, serves: []string{goodIngressServed},
		},
		{
			name: "an invalid hostname", file: "x.yaml", text: goodIngress() + ingressYAML("{name: x}", rule(`"a b;{}"`, "/")),
			problemOrigin: "x.yaml:",
			words:         []string{"rules[0].host"}, serves: []string{goodIngressServed},
		},
		{
			name: "a host that is an address", file: "x.yaml", text: goodIngress() + ingressYAML("{name: x}", rule("127.0.0.1", "/")),
			problemOrigin: "x.yaml:", words: []string{"rules[0].host", "DNS name"}, serves: []string{goodIngressServed, "127.0.0.1 / → 404"},
		},
		{name: "a regex that does not compile", file: "x.yaml",
			text: goodIngress() + ingress("x", "x.test", implementationSpecific("/a(", "good"), implementationSpecific("/b", "good"),
				annotated("use-regex", "true")),
			problemOrigin: "x.yaml:", words: []string{"InvalidRegex", `"/a("`}, serves: []string{goodIngressServed, "x.test /b → 200 good"}},
		{name: "a regex that is too large", file: "x.yaml",
			text: goodIngress() + ingress("x", "x.test", implementationSpecific("/((a{1,999}){1,999}){1,999}", "good"),
				implementationSpecific("/b", "good"), annotated("use-regex", "true")),
			problemOrigin: "x.yaml:", words: []string{"InvalidRegex"}, serves: []string{goodIngressServed, "x.test /b → 200 good"}},
		{name: "a regex that is too deep", file: "x.yaml",
			text: goodIngress() + ingress("x", "x.test", implementationSpecific("/"+strings.Repeat("(", 1500)+strings.Repeat(")", 1500), "good"),
				implementationSpecific("/b", "good"), annotated("use-regex", "true")),
			problemOrigin: "x.yaml:", words: []string{"InvalidRegex"}, serves: []string{goodIngressServed, "x.test /b → 200 good"}},
		{
			name: "a service without ports", file: "x.yaml",
			text: goodIngress() + ingress("x", "x.test", prefix("/", "portless")) + objectYAML("Service", "v1", "{name: portless}",
				"spec: {clusterIP: None}\n"),
			problemOrigin: "x.yaml:", words: []string{"portless"}, serves: []string{goodIngressServed, "x.test / → 503"},
		},
		{
			name: "a service without ports and without clusterIP", file: "x.yaml",
			text:          goodIngress() + objectYAML("Service", "v1", "{name: portless}", "spec: {}\n"),
			problemOrigin: "x.yaml:", words: []string{"spec.ports"},
			serves: []string{goodIngressServed},
		},
		{
			// The Ingress belongs to another class, so the gateway must ignore it.
			name: "an unknown class with nginx syntax in its name", file: "x.yaml",
			text: goodIngress() + ingressYAML(`{name: x, annotations: {kubernetes.io/ingress.class: "; } server { listen 1; } {"}}`,
				"spec: {rules: [{host: x.test}]}\n"), serves: []string{goodIngressServed, "x.test / → 404"},
		},
		{
			name: "link-local, multicast, unspecified and broadcast endpoints", file: "x.yaml",
			text: goodIngress() + ingress("x", "x.test", prefix("/", "own")) +
				service("own", "169.254.169.254:80", "224.0.0.1:80", "0.0.0.0:80", "255.255.255.255:80"),
			problemOrigin: "x.yaml:", words: []string{"169.254.169.254"}, serves: []string{goodIngressServed}, refusedHost: "x.test",
		},
		{
			name: "an invalid endpoint", file: "x.yaml", text: goodIngress() + service("bad", "10.0.0.1;evil:80"), problemOrigin: "x.yaml:",
			words: []string{"endpoints[0].addresses[0]"}, serves: []string{goodIngressServed},
		},
		{name: "an invalid ExternalName", file: "x.yaml", text: goodIngress() + ingress("x", "x.test", prefix("/", "ext")) +
			objectYAML("Service", "v1", "{name: ext}", `spec: {type: ExternalName, externalName: "a;b{}$x", ports: [{port: 80}]}`+"\n"),
			problemOrigin: "x.yaml:", words: []string{"a;b{}$x"}, serves: []string{goodIngressServed, "x.test / → 503"}},
		{
			// The Ingress has spec.tls, so the gateway still redirects HTTP to HTTPS, with the status 308.
			name: "a TLS Secret without a valid certificate", file: "x.yaml",
			text: goodIngress() + ingress("x", "x.test", prefix("/", "good"), withTLS("junk", "x.test")) +
				product.RawTLSSecret("junk", []byte("; } server {"), []byte("\x00\xff")),
			problemOrigin: "x.yaml:", words: []string{"junk"}, serves: []string{goodIngressServed, "x.test / → 308"},
		},
		{
			name: "a Secret whose data is not valid base64", file: "x.yaml",
			text: goodIngress() + objectYAML("Secret", "v1", "{name: junk}", "data: {a: '!!'}\n"), problemOrigin: "x.yaml:", words: []string{"junk"},
			serves: []string{goodIngressServed},
		},
		{
			name: "nginx syntax in an annotation", file: "x.yaml",
			text:          goodIngress() + ingress("x", "x.test", prefix("/", "good"), annotated("rewrite-target", "$uri; } evil {")),
			problemOrigin: "x.yaml:",
			words:         []string{"rewrite-target"}, serves: []string{goodIngressServed},
		},

		// Inputs that could exhaust memory or CPU time.
		{name: "a billion laughs", file: "x.yaml", text: billionLaughs(), problemOrigin: "x.yaml:"},
		{name: "an alias of itself", file: "x.yaml", text: "a: &a [*a]\n", problemOrigin: "x.yaml:1"},
		{name: "a merge of itself", file: "x.yaml", text: "a: &a\n  <<: *a\n", problemOrigin: "x.yaml:"},
		{name: "deep lists", file: "x.yaml", text: strings.Repeat("[", 200_000), problemOrigin: "x.yaml:1"},
		{
			name: "deep mappings", file: "x.yaml",
			text: "apiVersion: v1\nkind: Secret\nmetadata: {name: x}\ndata: " +
				strings.Repeat("{a: ", 9_000) + strings.Repeat("}", 9_000) + "\n",
			problemOrigin: "x.yaml:",
		},
		{name: "deep JSON", file: "x.json", text: `{"a":` + strings.Repeat("[", 200_000), problemOrigin: "x.json:1"},
		{
			name: "a file that is too large", file: "x.yaml", text: "# " + strings.Repeat("x", 17<<20) + "\n", problemOrigin: "x.yaml",
			words: []string{"16 MiB"},
		},
		{
			name: "an object that is too large", file: "x.yaml",
			text:          goodIngress() + objectYAML("Secret", "v1", "{name: x}", "stringData: {a: "+strings.Repeat("x", 4<<20)+"}\n"),
			problemOrigin: "x.yaml:",
			words:         []string{"3 MiB"},
		},
		{name: "a line that is long", file: "x.yaml", text: "# " + strings.Repeat("x", 5<<20) + "\n" + goodIngress()},
		{name: "many small objects", file: "x.yaml", text: strings.Repeat("--- {apiVersion: v1, kind: Sandwich, metadata: {name: a}}\n", 20_000)},
	}
}

// billionLaughs returns an object whose nested YAML aliases would expand to billions of strings.
func billionLaughs() string {
	var b strings.Builder
	b.WriteString("apiVersion: v1\nkind: Service\nmetadata:\n  name: x\nspec:\n  a0: &a0 [lol, lol, lol, lol, lol, lol, lol, lol, lol, lol]\n")
	for i := range 9 {
		tenAliases := strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*a%d, ", i), 10), ", ")
		fmt.Fprintf(&b, "  a%d: &a%d [%s]\n", i+1, i+1, tenAliases)
	}
	return b.String()
}

func serveGoodSite(g *gateway) {
	g.Write("good.yaml", product.Class("edge")+ingress("good", "good.test", prefix("/", "good"))+g.service("good"))
	g.Settle(g.t)
}

func TestBadInput(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	serveGoodSite(g)
	for _, c := range badInputs() {
		t.Run(c.name, func(t *testing.T) {
			// The gateway's methods report failures to g.t, so point it to this subtest.
			outer := g.t
			g.t = t
			defer func() { g.t = outer }()
			g.Write(c.file, c.text)
			g.Settle(g.t)
			g.expectGet("good.test", "/", "200 good")
			for _, s := range c.serves {
				request, want, _ := strings.Cut(s, " → ")
				host, target, _ := strings.Cut(request, " ")
				g.expectGet(host, target, want)
			}
			if c.refusedHost != "" {
				if out := g.Output("explain", "http://"+c.refusedHost+"/"); !strings.HasPrefix(out, "503 ") {
					t.Errorf("%s is not refused:\n%s", c.refusedHost, out)
				}
			}
			if c.problemOrigin != "" {
				g.awaitProblem(c.problemOrigin, c.words...)
			}
			// Remove the file, so that the daemon keeps no last good version of it for the next case.
			g.Remove(c.file)
			g.Settle(g.t)
		})
	}
	g.assertStillHealthy(t, "good.test", "200 good")
	for _, p := range g.Status(g.t).Problems {
		if strings.HasPrefix(p.Origin, "x.") {
			t.Errorf("the file is gone, its problem is not: %+v", p)
		}
	}
}

// If a file becomes unparsable, the daemon keeps serving its previous objects, and reports the file and line. If only one object
// becomes invalid, it keeps that object's last good version, and applies the rest of the file.
func TestLastGoodVersionIsServed(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	serveGoodSite(g)
	shop := ingress("shop", "shop.test", prefix("/", "good"))
	g.Write("shop.yaml", shop+ingress("cart", "cart.test", prefix("/", "good")))
	g.Settle(g.t)

	g.Write("shop.yaml", shop+"---\napiVersion: v1\nkind: [\n")
	g.Settle(g.t)
	g.awaitProblem("shop.yaml:", "not YAML", "still served")
	g.expectGet("shop.test", "/", "200 good")
	g.expectGet("cart.test", "/", "200 good")

	// Only "cart" is invalid, because its path lacks a slash. It keeps its last good version, and the Ingress "new" is applied.
	g.Write("shop.yaml", shop+ingress("cart", "cart.test", prefix("no-slash", "good"))+ingress("new", "new.test", prefix("/", "good")))
	g.Settle(g.t)
	g.awaitProblem("shop.yaml:", "cart", "paths[0].path", "still served")
	g.expectGet("cart.test", "/", "200 good")
	g.expectGet("new.test", "/", "200 good")

	g.Write("shop.yaml", shop)
	g.Settle(g.t)
	g.expectGet("shop.test", "/", "200 good")
	g.expectGet("cart.test", "/", "404")
	g.expectGet("good.test", "/", "200 good")
}

// The manifest folder may contain subfolders, sockets, FIFOs and symlinks. The daemon must not follow a link out of the folder, block
// on a file, or read endlessly.
func TestOddFiles(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "")
	serveGoodSite(g)
	inManifestDir := func(name string) string { return filepath.Join(g.Manifests, name) }
	outside := filepath.Join(g.Dir, "outside.yaml")
	product.Must(t, os.WriteFile(outside, []byte(ingress("outside", "outside.test", prefix("/", "good"))), 0o600))
	listener, err := net.Listen("unix", inManifestDir("socket.yaml"))
	product.Must(t, err)
	defer func() { _ = listener.Close() }()
	for _, err := range []error{
		os.Mkdir(inManifestDir("folder.yaml"), 0o755),
		os.WriteFile(inManifestDir("folder.yaml/inner.yaml"), []byte(ingress("inner", "inner.test", prefix("/", "good"))), 0o600),
		syscall.Mkfifo(inManifestDir("fifo.yaml"), 0o600),
		os.Symlink("loop2.yaml", inManifestDir("loop1.yaml")),
		os.Symlink("loop1.yaml", inManifestDir("loop2.yaml")),
		os.Symlink("self.yaml", inManifestDir("self.yaml")),
		os.Symlink(".", inManifestDir("dot.yaml")),
		os.Symlink("nowhere.yaml", inManifestDir("dangling.yaml")),
		os.Symlink(outside, inManifestDir("absolute.yaml")),
		os.Symlink("../outside.yaml", inManifestDir("relative.yaml")),
		os.Symlink("/dev/zero", inManifestDir("zero.yaml")),
		os.Symlink("/etc/passwd", inManifestDir("passwd.yaml")),
		os.Symlink("/proc/self/environ", inManifestDir("environ.yaml")),
		// These three files hold invalid YAML, and have unusual names.
		os.WriteFile(inManifestDir("backup.yaml~"), []byte("}{"), 0o600),
		os.WriteFile(inManifestDir(".hidden.yaml"), []byte("}{"), 0o600),
		os.WriteFile(inManifestDir("a;b $x\n'\".yaml"), []byte("}{"), 0o600),
	} {
		product.Must(t, err)
	}
	g.Settle(g.t)
	g.expectGet("good.test", "/", "200 good")
	g.expectGet("outside.test", "/", "404")
	g.expectGet("inner.test", "/", "404")
	for _, name := range []string{"fifo", "socket", "dot", "loop1", "self", "dangling", "absolute", "relative", "zero", "passwd", "environ"} {
		g.awaitProblem(name + ".yaml")
	}
	for _, p := range g.Status(g.t).Problems {
		// These texts would come from /etc/passwd and from the process's environment.
		if strings.Contains(p.Message, "root:") || strings.Contains(p.Message, "PATH=") {
			t.Errorf("a problem quotes what it must not read: %+v", p)
		}
	}
	if os.Geteuid() != 0 { // root reads everything
		product.Must(t, os.WriteFile(inManifestDir("unreadable.yaml"), []byte(goodIngress()), 0))
		g.Settle(g.t)
		g.awaitProblem("unreadable.yaml", "readable")
	}
	g.assertStillHealthy(t, "good.test", "200 good")
}

// The subtests share one gateway.
func TestLargeObjects(t *testing.T) {
	g := startGateway(t, "")
	serveGoodSite(g)
	t.Run("duplicate hosts", func(t *testing.T) {
		g.t = t
		var b strings.Builder
		for i := range 50 {
			b.WriteString(ingress(fmt.Sprintf("same-%02d", i), "same.test", prefix("/", "good"), prefix(fmt.Sprintf("/%d", i), "good")))
		}
		g.Write("same.yaml", b.String())
		g.Settle(g.t)
		g.expectGet("same.test", "/", "200 good")
		g.expectGet("same.test", "/49", "200 good")
		g.awaitProblem("same.yaml:", "PathConflict", "same.test")
		g.Remove("same.yaml")
	})
	t.Run("an EndpointSlice with a thousand addresses", func(t *testing.T) {
		g.t = t
		// One backend serves all endpoints, because they are all loopback addresses, from 127.1.0.1 to 127.1.3.250.
		anywhere := startBackendAt(t, "anywhere", "0.0.0.0:0")
		_, port, _ := net.SplitHostPort(anywhere.address)
		var addresses []string
		for i := range 1000 {
			addresses = append(addresses, fmt.Sprintf("127.1.%d.%d:%s", i/250, 1+i%250, port))
		}
		g.Write("many.yaml", ingress("many", "many.test", prefix("/", "many"))+service("many", addresses...))
		g.Settle(g.t)
		for range 100 {
			g.expectGet("many.test", "/", "200 anywhere")
		}
		g.Remove("many.yaml")
		g.Settle(g.t)
	})
	t.Run("a Secret of 1 MiB", func(t *testing.T) {
		g.t = t
		big := testcert.Issue(nil, "big.test", "big.test")
		chain, key := testcert.CertificatePEM(big), testcert.KeyPEM(big)
		var longChain []byte // the same certificate, repeated until it fills 1 MiB
		for len(longChain) < 1<<20 {
			longChain = append(longChain, chain...)
		}
		g.Write("big.yaml", ingress("big", "big.test", prefix("/", "good"), withTLS("big", "big.test"), annotated("ssl-redirect", "false"))+
			product.RawTLSSecret("big", longChain, key)+ingress("beside", "beside.test", prefix("/", "good"), withTLS("small", "beside.test"))+
			tlsSecret(t, "small", "beside.test"))
		g.Settle(g.t)
		g.expectGet("big.test", "/", "200 good")
		got := g.observeHTTP2Outcome(t, http2Case{fields: requestFields("GET", "big.test", "/"), sni: "big.test"})
		if !strings.HasPrefix(got, "200 good") {
			t.Errorf("https: %s", got)
		}
		s := g.Status(g.t)
		// The oversized chain must be reported, either as an object that is too large for the proxy or as a problem of its file.
		if len(s.TooLarge) == 0 {
			g.awaitProblem("big.yaml:", "big")
		}
		g.Remove("big.yaml")
		g.Settle(g.t)
	})
	t.Run("an Ingress with 500 rules", func(t *testing.T) {
		g.t = t
		var rules strings.Builder
		rules.WriteString("spec:\n  ingressClassName: edge\n  rules:\n")
		for i := range 500 {
			fmt.Fprintf(&rules, "  - {host: r%d.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: good, port: {number: "+
				"80}}}}, {path: /%d, pathType: Exact, backend: {service: {name: good, port: {number: 80}}}}]}}\n", i, i)
		}
		g.Write("rules.yaml", objectYAML("Ingress", "networking.k8s.io/v1", "{name: rules}", rules.String()))
		g.Settle(g.t)
		for _, i := range []int{0, 250, 499} {
			g.expectGet(fmt.Sprintf("r%d.test", i), "/x", "200 good")
		}
		g.Remove("rules.yaml")
	})
	t.Run("a host with 3000 paths", func(t *testing.T) {
		g.t = t
		var parts []any
		for i := range 3000 {
			parts = append(parts, prefix(fmt.Sprintf("/p%d/%s", i, strings.Repeat("x", i%50)), "good"))
		}
		g.Write("paths.yaml", ingress("paths", "paths.test", parts...))
		g.Settle(g.t)
		g.expectGet("paths.test", "/p2999/"+strings.Repeat("x", 2999%50)+"/y", "200 good")
		g.expectGet("paths.test", "/p3000", "404")
		g.Remove("paths.yaml")
	})
	t.Run("10,000 hosts in one file", func(t *testing.T) {
		g.t = t
		var b strings.Builder
		for i := range 10_000 {
			fmt.Fprintf(&b, "---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: h%d}, spec: {ingressClassName: edge, rules: "+
				"[{host: h%d.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: good, port: {number: 80}}}}]}}]}}\n", i, i)
		}
		g.Write("hosts.yaml", b.String())
		g.Settle(g.t)
		for _, i := range []int{0, 5000, 9999} {
			g.expectGet(fmt.Sprintf("h%d.test", i), "/", "200 good")
		}
		g.expectGet("h10000.test", "/", "404")
	})
	g.t = t
	g.assertStillHealthy(t, "good.test", "200 good")
	// nginx's shared memory may have grown for the large objects, which takes a reload, but at most once.
	if n := g.Status(g.t).Reloads[string(plan.Resize)]; n > 1 {
		t.Errorf("%d reloads for more memory", n)
	}
}
