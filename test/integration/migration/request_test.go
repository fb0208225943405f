package migration

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// request is one line of the "requests" section of a conversion test case. Single quotes keep spaces within a word.
//
//	METHOD URL [Header:value]... [OPTION=value]... => RESPONSE [| RESPONSE OF THE OLD GATEWAY [| LEVEL: WORDS]]
//
// For example:
//
//	GET http://shop.test/api/users => 200 backend=api path=/users
//
// To test a TCP or TLS route, use an http or https URL with its port. The method UDP sends a datagram to udp://HOST:PORT.
// In the URL and in headers, jwt{CLAIMS} becomes a JWT with these JSON claims, and forged{CLAIMS} a JWT signed with the wrong key.
// In an Authorization header, "Bearer" is put before the token. The options are:
//
//	gateway=NAME  the Gateway to connect to; the default is the first one
//	body=TEXT     the request body
//	from=ADDRESS  the client's address, in 127.0.0.0/8
//	sni=NAME      the TLS server name, if it differs from the host; it may be empty
//	tls=1.2       the only TLS version that the client offers
//	client=NAME   the CA that issues the client's certificate
//
// A RESPONSE is "refused" if the connection should fail. Otherwise it is a status, followed by any of:
//
//	backend=NAME path=PATH host=HOST request.Header=value  the request that the backend received
//	protocol=HTTP/2.0 backendTLS=SNI backendClient=NAME    the backend's connection; without SNI, backendTLS is "-"
//	response.Header=value body=TEXT                        the response that the client received
//	certificate=NAME tls=1.3                               the server's common name and the TLS version
//
// "LEVEL: WORDS" requires that the conversion report has a finding of that level which contains these words.
type request struct {
	line, method, url string
	headers           []string
	options           map[string]string

	// wantFromOldGateway defaults to want.
	want, wantFromOldGateway, wantFinding string
}

// wordPattern matches one word, in which spaces are allowed between single quotes: body='not found'.
var wordPattern = regexp.MustCompile(`(?:[^\s']|'[^']*')+`)

func splitWords(text string) (all []string) {
	for _, w := range wordPattern.FindAllString(text, -1) {
		all = append(all, strings.ReplaceAll(w, "'", ""))
	}
	return all
}

func readRequests(text string) (all []request) {
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		requestText, expectations, _ := strings.Cut(line, " => ")
		parts := append(strings.Split(expectations, " | "), "", "") // pad the list, because the last two parts are optional
		response, oldResponse, finding := parts[0], parts[1], parts[2]
		fields := splitWords(requestText)
		r := request{
			line: line, method: fields[0], url: fields[1], options: map[string]string{},
			want: response, wantFromOldGateway: cmp.Or(oldResponse, response), wantFinding: finding,
		}
		for _, field := range fields[2:] {
			// An option has the form name=value. A header may contain "=" too, but only after its colon.
			if name, value, found := strings.Cut(field, "="); found && !strings.Contains(name, ":") {
				r.options[name] = value
			} else {
				r.headers = append(r.headers, field)
			}
		}
		all = append(all, r)
	}
	return all
}

// sendAndCompare sends the request to a gateway, and describes how the response differs from the wanted one. It returns "" if they match.
func (r request) sendAndCompare(t *testing.T, address, wanted string) (mismatches string) {
	var got func(name string) string
	var err error
	// The callback runs only once, unless a request with a JWT gets an unexpected 503. The gateway may then not have the issuer's keys yet, so
	// the request is repeated.
	_ = product.Poll(product.WaitTimeout, func() error { // after a timeout, the last response is checked below
		got, err = r.send(t, address)
		unexpected503 := err == nil && got("status") == "503" && !strings.HasPrefix(wanted, "503")
		if unexpected503 && tokenPlaceholder.MatchString(r.line) {
			return errors.New("the keys are still being fetched")
		}
		return nil
	})
	switch {
	case err != nil && wanted == "refused":
		return ""
	case err != nil:
		return " " + err.Error()
	}
	for _, want := range splitWords("status=" + wanted) { // wanted starts with the status, as in "200 backend=api"
		if name, value, _ := strings.Cut(want, "="); got(name) != value {
			mismatches += fmt.Sprintf(" %s is %q", name, got(name))
		}
	}
	return mismatches
}

func (r request) send(t *testing.T, address string) (func(name string) string, error) {
	out := httpclient.Request{
		Method: r.method, URL: expandTokens(t, r.url), Body: r.options["body"], From: cmp.Or(r.options["from"], "127.0.0.1"), TLS: r.tlsConfig(t),
	}
	target, err := url.Parse(out.URL)
	product.Must(t, err)
	if r.method == "UDP" {
		return sendDatagram(net.JoinHostPort(address, target.Port()))
	}
	for _, header := range r.headers {
		name, value, _ := strings.Cut(header, ":")
		if name == "Authorization" && strings.HasSuffix(value, "}") {
			value = "Bearer " + value
		}
		out.Header = append(out.Header, name+": "+expandTokens(t, value))
	}
	response := httpclient.Client{HTTP: address, HTTPS: address, Gzip: true}.Do(t.Context(), out)
	return responseLookup(response), response.Err
}

var tlsVersions = map[string]uint16{"1.0": tls.VersionTLS10, "1.1": tls.VersionTLS11, "1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}

func (r request) tlsConfig(t *testing.T) *tls.Config {
	version := tlsVersions[r.options["tls"]]
	// The client verifies no certificate. A case can check the server's certificate with certificate=NAME instead.
	config := &tls.Config{MinVersion: version, MaxVersion: version, InsecureSkipVerify: true}
	if name, given := r.options["sni"]; given {
		config.ServerName = cmp.Or(name, "127.0.0.1") // Go sends no SNI for an IP address
	}
	if name := r.options["client"]; name != "" {
		clientCertificate := testcert.Issue(authority(t, name), "client", "client.test")
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return clientCertificate, nil }
	}
	return config
}

func responseLookup(response httpclient.Response) func(name string) string {
	parts := map[string]string{"status": strconv.Itoa(response.Status), "body": strings.TrimSpace(response.Body)}
	if state := response.TLS; state != nil {
		parts["certificate"] = state.PeerCertificates[0].Subject.CommonName
		parts["tls"] = strings.TrimPrefix(tls.VersionName(state.Version), "TLS ")
	}
	return func(name string) string {
		if header, found := strings.CutPrefix(name, "response."); found {
			return strings.Join(response.Header.Values(header), ",")
		}
		echoHeader := "Echo-" + strings.Replace(name, ".", "-", 1)
		return cmp.Or(parts[name], strings.Join(response.Header.Values(echoHeader), ","))
	}
}

// sendDatagram sends a UDP datagram. It presents the reply, which is the backend's name, as a response with status 200.
func sendDatagram(address string) (func(name string) string, error) {
	conn, err := net.Dial("udp", address)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	if _, err := conn.Write([]byte("who")); err != nil {
		return nil, err
	}
	reply := make([]byte, 256)
	_ = conn.SetReadDeadline(time.Now().Add(product.WaitTimeout)) // a closed port is reported at once
	n, err := conn.Read(reply)
	return func(name string) string {
		return map[string]string{"status": "200", "backend": string(reply[:n])}[name]
	}, err
}
