package composetest

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"reflect"
	"strings"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/translate/ingress"
)

// Dump formats the result of a build as text, for golden files and failure messages. Settings with their default value are omitted.
// For example, the Ingress shop/web with one path that leads to port 80 of the Service shop/a gives:
//
//	host "shop.example"
//	  prefix "/" -> shop/a/80 of shop/web
//	upstream shop/a/80
//	  10.0.0.1:8080
func Dump(r *compose.Result) []byte {
	var w bytes.Buffer
	for _, h := range r.Model.Hosts {
		dumpHost(&w, h)
	}
	for u := range r.Model.Upstreams.All() {
		dumpUpstream(&w, u)
	}
	for _, s := range r.Model.Streams {
		fmt.Fprintf(&w, "stream %s %s %q of %s/%s upstream=%q sources=%v\n",
			s.Transport, s.Address, s.ServerName, s.Namespace, s.Name, s.Upstream, s.Sources)
		if s.Listener != "" {
			fmt.Fprintf(&w, "  on %s kernel=%t names=%v certificates=%v\n", s.Listener, s.KernelCanForward(), s.ServerNames, s.Certificates)
		}
		for _, b := range s.Backends { // "proxy" is the version of the PROXY protocol.
			fmt.Fprintf(&w, "  to %q weight=%d proxy=%d tls=%t\n", b.Upstream, b.Weight, b.SendProxy, b.TLS != nil)
		}
	}
	for _, i := range r.Model.Identities {
		dumpBackendTLS(&w, i)
	}
	for _, s := range r.Model.HostTLS.Servers { // nginx server blocks with their own ciphers or client CAs; "ca" counts the PEM blocks
		fmt.Fprintf(&w, "tls server %s ca=%d depth=%d ciphers=%+v\n", s.ID, strings.Count(s.CA, "BEGIN"), s.Depth, s.Ciphers)
	}
	for _, h := range r.Model.HostTLS.Hosts {
		fmt.Fprintf(&w, "tls host %s server=%q authority=%q\n", h.Name, h.Server, h.Authority)
	}
	for _, f := range r.Model.FastCGI {
		fmt.Fprintf(&w, "fastcgi %s index=%q\n", f.ID, f.Index)
		for _, p := range f.Params {
			fmt.Fprintf(&w, "  %+v\n", p)
		}
	}
	for _, c := range r.Model.Clients {
		fmt.Fprintf(&w, "clients %s ipv4=%v ipv6=%v\n", c.ID, c.IPv4, c.IPv6)
	}
	for c := range r.HealthChecks.All() {
		fmt.Fprintf(&w, "check %s %+v of %d peers\n", c.Upstream, c.Check, len(c.Peers))
	}
	for _, c := range r.Model.Certificates {
		dumpCertificate(&w, c)
	}
	if id := r.Model.Settings.DefaultCertificate; id != "" {
		fmt.Fprintf(&w, "default certificate %s\n", id)
	}
	for _, key := range r.ServedObjects[ingress.Kind] {
		fmt.Fprintf(&w, "served %s\n", key)
	}
	for _, o := range r.CertificateOrders {
		fmt.Fprintf(&w, "order %s for %s\n", o.Name, o.Object)
	}
	for _, name := range r.ExternalNames {
		fmt.Fprintf(&w, "resolve %s\n", name)
	}
	for _, pattern := range r.UnvalidatedRegexes {
		fmt.Fprintf(&w, "check %q\n", pattern)
	}
	return w.Bytes()
}

// Problems formats the problems of a build, one per line.
func Problems(r *compose.Result) []byte {
	var w bytes.Buffer
	for _, p := range r.Problems {
		fmt.Fprintln(&w, p)
	}
	return w.Bytes()
}

func dumpHost(w io.Writer, h *model.Host) {
	fmt.Fprintf(w, "host %q", h.Key().Text())
	if h.Regex {
		fmt.Fprint(w, " regex")
	}
	if h.Passthrough {
		fmt.Fprint(w, " passthrough")
	}
	if h.TLS {
		fmt.Fprint(w, " tls")
	}
	if h.Certificate != "" {
		fmt.Fprintf(w, " certificate=%s", h.Certificate)
	}
	fmt.Fprintln(w)
	for _, r := range h.Routes {
		dumpRoute(w, r)
	}
	if h.Rest != nil {
		// The route for requests that match no path. Print it like the others, with "rest" in place of a path type.
		fallback := *h.Rest
		fallback.Match.Path.Type = "rest"
		dumpRoute(w, &fallback)
	}
}

func dumpRoute(w io.Writer, r *model.Route) {
	fmt.Fprintf(w, "  %s %q", r.Match.Path.Type, r.Match.Path.Value)
	if r.Match.When != nil {
		fmt.Fprintf(w, " with %s", r.Match.When)
	}
	if r.Match.Vague {
		fmt.Fprint(w, " vague")
	}
	fmt.Fprint(w, " ->")
	if r.Variant.Number > 0 {
		fmt.Fprintf(w, " #%d weight=%d", r.Variant.Number, r.Variant.Weight)
	}
	for _, b := range r.Backends {
		fmt.Fprintf(w, " %s", b.Upstream)
	}
	if r.Invalid {
		fmt.Fprintf(w, " 500 (%s)", r.Unavailable)
	} else if r.Unavailable != "" {
		fmt.Fprintf(w, " 503 (%s)", r.Unavailable)
	}
	for _, f := range r.Inline {
		fmt.Fprintf(w, " %s", formatInlineFilter(f))
	}
	if r.MaxBodyBytes != defaultMaxBodyBytes {
		fmt.Fprintf(w, " body=%d", r.MaxBodyBytes)
	}
	if r.Profile.BodyClass != model.Body1M { // the size class of request bodies; 1 MiB is the default
		fmt.Fprintf(w, " class=%s", r.Profile.BodyClass)
	}
	dumpProxySettings(w, r)
	fmt.Fprintf(w, " of %s/%s\n", r.Source.Namespace, r.Source.Name)
	for _, foreign := range r.ForeignHosts {
		fmt.Fprintf(w, "    404 for %s\n", foreign)
	}
	for _, c := range r.Closings {
		fmt.Fprintf(w, "    503 for %s, which %s %s/%s protects\n", &c, c.For.Kind, c.For.Namespace, c.For.Name)
	}
	for _, s := range r.Filters {
		text, err := json.Marshal(s)
		if err != nil {
			text = []byte(err.Error())
		}
		fmt.Fprintf(w, "    %s %s\n", s.Kind(), text)
	}
}

func dumpProxySettings(w io.Writer, r *model.Route) {
	defaultTimeouts := model.Timeouts{Connect: 5 * time.Second, Send: time.Minute, Read: time.Minute}
	defaultRetry := model.Retry{Tries: 3}
	if t := r.Timeouts; t != defaultTimeouts {
		fmt.Fprintf(w, " timeouts=%s,%s,%s", t.Connect, t.Send, t.Read)
	}
	if r.Retry != defaultRetry {
		fmt.Fprintf(w, " retry=%+v", r.Retry)
	}
	if r.CookiePath != "" {
		fmt.Fprintf(w, " cookiePath=%q", r.CookiePath)
	}
	if r.PeerHost != "" {
		fmt.Fprintf(w, " peerHost=%q", r.PeerHost)
	}
	if r.Trace != nil {
		fmt.Fprintf(w, " trace=%+v", *r.Trace)
	}
	if r.NoAccessLog {
		fmt.Fprint(w, " noLog")
	}
	if r.Clients != "" {
		fmt.Fprintf(w, " clients=%s", r.Clients)
	}
	// The profile holds the route's remaining nginx settings. Clear the fields that add nothing to the dump. The body class is printed
	// already, and the flags Steps and Filters only describe the route's filters, which are printed in full.
	profile := r.Profile
	profile.BodyClass = ""
	profile.Steps = false
	profile.Filters = false
	writeNonZeroFields(w, profile)
}

func writeNonZeroFields(w io.Writer, v any) {
	value := reflect.ValueOf(v)
	for i := range value.NumField() {
		if options, ok := value.Field(i).Interface().(model.UpstreamOptions); ok {
			writeNonZeroFields(w, options)
		} else if f := value.Field(i); !f.IsZero() {
			if f.Kind() == reflect.Pointer {
				f = f.Elem()
			}
			fmt.Fprintf(w, " %s=%+v", value.Type().Field(i).Name, f.Interface())
		}
	}
}

func dumpUpstream(w io.Writer, u *model.Upstream) {
	fmt.Fprintf(w, "upstream %s", u.ID)
	shown := *u
	shown.ID, shown.Peers, shown.Check = "", nil, nil // The dump shows these fields elsewhere.
	if shown.Algorithm == model.Adaptive {            // the default
		shown.Algorithm = ""
	}
	if shown.Cookie != nil {
		fmt.Fprint(w, " cookie(")
		writeNonZeroFields(w, *shown.Cookie)
		fmt.Fprint(w, ")")
		shown.Cookie = nil
	}
	writeNonZeroFields(w, shown)
	fmt.Fprintln(w)
	for _, p := range u.Peers {
		fmt.Fprintf(w, "  %s", p.Address)
		if p.Draining {
			fmt.Fprint(w, " draining")
		}
		if p.Down {
			fmt.Fprint(w, " down")
		}
		fmt.Fprintln(w)
	}
}

func dumpBackendTLS(w io.Writer, identity *model.Identity) {
	pemHeader := []byte("BEGIN CERTIFICATE")
	fmt.Fprintf(w, "identity %s certificates=%d key=%v ca=%d", identity.ID,
		bytes.Count(identity.Certificate, pemHeader), len(identity.Key) > 0, bytes.Count(identity.CA, pemHeader))
	shown := *identity
	shown.ID = ""
	shown.Certificate = nil
	shown.Key = nil
	shown.CA = nil
	writeNonZeroFields(w, shown)
	fmt.Fprintln(w)
}

func formatInlineFilter(f model.Inline) string {
	switch f := f.(type) {
	case model.RedirectHTTPS:
		if f.KeepTrailingSlash {
			return fmt.Sprintf("https(%d, keeps slash)", f.Status)
		}
		return fmt.Sprintf("https(%d)", f.Status)
	case model.RewritePath:
		var parts []string
		for _, p := range f.Parts {
			if p.Group > 0 {
				parts = append(parts, fmt.Sprintf("$%d", p.Group))
			} else {
				parts = append(parts, fmt.Sprintf("%q", p.Literal))
			}
		}
		if f.Origin != "" {
			return "elsewhere(" + f.Origin + " " + strings.Join(parts, " ") + ")"
		}
		return "rewrite(" + strings.Join(parts, " ") + ")"
	}
	return fmt.Sprintf("%T", f)
}

func dumpCertificate(w io.Writer, c *model.Certificate) {
	if c.Keep {
		fmt.Fprintf(w, "certificate %s keep\n", c.ID)
		return
	}
	leaf, err := x509.ParseCertificate(c.Chain[0])
	if err != nil {
		fmt.Fprintf(w, "certificate %s: %v\n", c.ID, err)
		return
	}
	fmt.Fprintf(w, "certificate %s names=%v cn=%q chain=%d until=%s\n",
		c.ID, leaf.DNSNames, leaf.Subject.CommonName, len(c.Chain), c.NotAfter.UTC().Format(time.RFC3339))
}
