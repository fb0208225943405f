package traefik

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"headgate/migrate/framework"
)

func (t *translation) allowList(s scope, f framework.Field) framework.Map {
	var trusted []string
	for _, e := range s.entryPoints {
		trusted = append(trusted, networks(e.option("forwardedheaders.trustedips").list())...)
	}
	// Without the proxies, their own address would be checked, and such a list often admits it.
	strategy := f.Get("ipStrategy")
	depth := strategy.Get("depth").Int()
	excluded := networks(strategy.Get("excludedIPs").Texts())
	switch untrusted := slices.ContainsFunc(excluded, func(network string) bool { return !slices.Contains(trusted, network) }); {
	case depth > 1 || depth == 1 && len(trusted) == 0 || depth <= 0 && untrusted:
		strategy.Close("headgate finds the client by the addresses of the proxies; list them all in forwardedHeaders.trustedIPs of the entry point, write depth: 1, and convert again")
	case depth <= 0 && len(excluded) == 0:
		t.checksOfPeer = append(t.checksOfPeer, f)
	default:
		t.checksForwardedIP = true
	}
	if status := f.Get("rejectStatusCode"); status.Int() != 0 && status.Int() != 403 {
		status.Differs("other clients get 403")
	}
	ranges := f.Get("sourceRange").Texts()
	if len(ranges) == 0 {
		f.Close("Traefik does not serve a list without sourceRange")
		return nil
	}
	return framework.Map{"clients": framework.Map{"allow": networks(ranges)}}
}

func (t *translation) basicAuth(st *step, d definition, f framework.Field) framework.Map {
	secret := f.Get("secret").Text()
	var lines []framework.Value
	if data, _ := t.SecretData(d.namespace, secret); data["username"] != "" && data["password"] != "" {
		lines = append(lines, framework.Value{Hidden: data["username"] + ":{PLAIN}" + data["password"]})
	}
	for _, user := range f.Get("users").Texts() { // in a file
		lines = append(lines, framework.Value{Hidden: user})
	}
	if lines != nil {
		secret = t.Secret(f, d.namespace, strings.ToLower(normalize(d.name))+"-users", map[string][]framework.Value{"auth": lines})
	}
	if secret == "" {
		f.Close("it names no Secret")
		return nil
	}
	basic := framework.Map{"secret": secret, "realm": cmp.Or(f.Get("realm").Text(), "traefik")}
	if !f.Get("removeHeader").Bool() {
		basic["forwardPassword"] = true
	}
	spec := framework.Map{"authenticate": []framework.Map{{"basic": basic}}}
	if name := f.Get("headerField").Text(); name != "" {
		spec["forward"] = framework.Map{name: "sub"}
		st.identity = []string{name}
	}
	return spec
}

// notForwarded are the headers that the block forward of a policy refuses.
var notForwarded = regexp.MustCompile(`(?i)^(authorization|cookie|host|x-request-id|x-real-ip|x-forwarded-(for|host|port|proto|scheme))$|_`)

func (t *translation) forwardAuth(st *step, s scope, d definition, f framework.Field) framework.Map {
	address, err := url.Parse(f.Get("address").Text())
	if err != nil || address.Host == "" || address.User != nil {
		f.Close("its address must be a URL without a password")
		return nil
	}
	host := t.clusterName(strings.TrimSuffix(address.Hostname(), "."), cmp.Or(s.installation.namespace, d.namespace), d.namespace)
	address.Host = strings.Replace(address.Host, address.Hostname(), host, 1)
	server := framework.Map{"url": address.String(), "style": "forward-auth"}
	if signIn := f.Get("authSigninURL").Text(); signIn != "" {
		server["signIn"] = signIn
	}
	claims, forward := framework.Map{}, framework.Map{}
	for _, item := range f.Get("authResponseHeaders").Items() {
		switch name := item.Text(); {
		case notForwarded.MatchString(name):
			item.Differs("the backend does not get header %s from the server", name)
			if strings.EqualFold(name, "Authorization") || strings.Contains(name, "_") {
				st.request = append(st.request, header{name: name})
			}
		case claims[strings.ToLower(name)] == nil:
			claims[strings.ToLower(name)], forward[name], st.identity = name, strings.ToLower(name), append(st.identity, name)
		}
	}
	spec := framework.Map{"authenticate": []framework.Map{{"external": server}}}
	if len(claims) > 0 {
		server["claims"] = claims
		spec["forward"] = forward
	}
	listTuning(f)
	for _, key := range []string{"forwardBody", "preserveRequestMethod"} {
		if f.Get(key).Bool() {
			f.Get(key).Close("the server is asked with GET and without the body; write an ExternalAuth filter")
		}
	}
	if only := f.Get("authRequestHeaders"); len(only.Texts()) > 0 {
		only.Note("the server gets all headers of the request")
	}
	if skip := f.Get("tls.insecureSkipVerify"); skip.Bool() && address.Scheme == "https" {
		skip.Differs("the server's certificate is verified; name a ConfigMap with its authority in external.ca of the EdgePolicy")
	}
	if pattern := f.Get("authResponseHeadersRegex"); pattern.Text() != "" {
		pattern.Close("clients could forge these headers; list them in authResponseHeaders, and convert again")
	}
	return spec
}

// listTuning lists the fields of forwardAuth that are left out, and that decide nothing about access.
func listTuning(f framework.Field) {
	for _, pair := range [][2]string{
		{"trustForwardHeader", "trustedProxies and useForwardedHeaders in headgate.yaml decide whose X-Forwarded headers are believed"},
		{"preserveLocationHeader", "let the server redirect to absolute URLs"},
		{"headerField", "list the header in authResponseHeaders if the backend needs it"},
		{"maxResponseBodySize", "an EdgePolicy has no such setting"},
		{"maxBodySize", "the server gets no body"},
	} {
		if field := f.Get(pair[0]); field.Text() != "" && field.Text() != "false" {
			field.Note("it is left out; %s", pair[1])
		}
	}
	if cookies := f.Get("addAuthCookiesToResponse"); len(cookies.Texts()) > 0 {
		cookies.Differs("it is left out; check that sessions which the server renews with these cookies last")
	}
}

// clusterName completes the name of a Service, because the DNS of an edge host has no search path for it.
func (t *translation) clusterName(host string, namespaces ...string) string {
	switch service, namespace, dotted := strings.Cut(host, "."); {
	case dotted && (slices.Contains(namespaces, namespace) || t.Find("Service", namespace, service) != nil):
		return host + ".svc"
	case dotted || strings.Contains(host, ":") || host == "localhost":
		return host
	}
	found := slices.IndexFunc(namespaces, func(namespace string) bool { return t.Find("Service", namespace, host) != nil })
	return host + "." + namespaces[max(0, found)] + ".svc"
}
