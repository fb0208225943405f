package policy_test

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-jose/go-jose/v4"
	"github.com/miekg/dns"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// missingNames starts a DNS server for which no name exists.
func missingNames(t *testing.T) string {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	product.Must(t, err)
	server := &dns.Server{PacketConn: socket, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, question *dns.Msg) {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(question, dns.RcodeNameError))
	})}
	go func() { _ = server.ActivateAndServe() }() // it ends with its socket
	t.Cleanup(func() { _ = socket.Close() })
	return socket.LocalAddr().String()
}

// clusterProvider is an OpenID provider in the cluster. Like Keycloak, it builds its issuer from the headers Host and X-Forwarded-Proto.
// It has no login page: a code is the nonce of the login, a space, and the number of groups that the user is in beside "staff".
type clusterProvider struct {
	*keyServer
	// seconds is the lifetime of access tokens. They are numbered, and so show whether a session was refreshed.
	seconds, issued atomic.Int32
}

// groupIDs returns IDs that are as long as those of Entra ID, and then the group "staff".
func groupIDs(count int) []string {
	var groups []string
	for i := range count {
		groups = append(groups, fmt.Sprintf("%036d", i))
	}
	return append(groups, "staff")
}

func (p *clusterProvider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	issuer := r.Header.Get("X-Forwarded-Proto") + "://" + r.Host
	switch r.URL.Path {
	case "/.well-known/openid-configuration":
		_ = json.NewEncoder(w).Encode(map[string]string{
			"issuer": issuer, "jwks_uri": issuer + "/keys", "authorization_endpoint": issuer + "/login",
			"token_endpoint": issuer + "/token", "end_session_endpoint": issuer + "/logout",
		})
	case "/token":
		response := map[string]any{"access_token": fmt.Sprint("access-", p.issued.Add(1)), "expires_in": p.seconds.Load()}
		var nonce string
		var groups int
		if _, err := fmt.Sscan(r.FormValue("code"), &nonce, &groups); err == nil { // a refresh brings only an access token
			claims := jwtClaims{"iss": issuer, "aud": "edge", "nonce": nonce, "groups": groupIDs(groups), "team": "blue"}
			response["id_token"] = signJWT(p.t, jose.EdDSA, p.key.Load(), claims, nil)
			response["refresh_token"] = strings.Repeat(rand.Text(), 62) // 1,612 bytes
		}
		_ = json.NewEncoder(w).Encode(response)
	default:
		p.keyServer.ServeHTTP(w, r)
	}
}

// provider starts a clusterProvider as the Service "id", and creates the Secret "sso" for its client.
func (s *site) provider() *clusterProvider {
	p := &clusterProvider{keyServer: newKeyServer(s.t, "")}
	p.seconds.Store(3600)
	s.backend("id", p)
	s.secret("sso", "clientID", "edge", "clientSecret", strings.Repeat("s", 32))
	return p
}

// loginAtService returns a block authenticate for the provider of the site. Its public name is not in DNS.
func loginAtService(fields string) string {
	return `authenticate: [{oidc: {issuer: "https://id.example.test", internalURL: "http://id.$NAMESPACE.svc", secret: sso, ` + fields + `}}]`
}

// visitor keeps cookies as a browser does.
type visitor struct {
	*site
	jar http.CookieJar
}

func (s *site) visitor() visitor {
	jar, _ := cookiejar.New(nil) // it never fails
	return visitor{s, jar}
}

// cookieHeader returns the header line that the visitor sends to a page.
func (v visitor) cookieHeader(page string) string {
	var pairs []string
	for _, cookie := range v.jar.Cookies(v.parse(page)) {
		pairs = append(pairs, cookie.String())
	}
	return "Cookie: " + strings.Join(pairs, "; ")
}

func (v visitor) parse(page string) *url.URL {
	parsed, err := url.Parse(page)
	product.Must(v.t, err)
	return parsed
}

// load requests a page until the response is as wanted, and stores its cookies.
func (v visitor) load(page, want string, headers ...string) httpclient.Response {
	v.t.Helper()
	got := v.await(get(page, slices.Concat(headers, []string{"Accept: text/html", v.cookieHeader(page)})...), want)
	cookies := got.Cookies()
	for _, cookie := range cookies {
		if size := len(cookie.Name + cookie.Value); size > 4096 {
			v.t.Errorf("browsers would drop the cookie %s, which has %d bytes", cookie.Name, size)
		}
	}
	v.jar.SetCookies(v.parse(page), cookies)
	return got
}

// begin opens a page without a session, and returns the URL to which the provider would send a user with that many groups.
func (v visitor) begin(origin string, groups int) string {
	v.t.Helper()
	query := v.parse(v.load(origin+"/", "303").Header.Get("Location")).Query()
	code := fmt.Sprint(query.Get("nonce"), " ", groups)
	return origin + "/.headgate/callback?" + url.Values{"state": {query.Get("state")}, "code": {code}}.Encode()
}

// logIn returns the response of the application.
func (v visitor) logIn(origin string, groups int) httpclient.Response {
	v.t.Helper()
	v.load(v.begin(origin, groups), "303")
	return v.load(origin+"/", "web")
}
