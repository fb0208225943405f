package acme

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/test/kit/testcert"
	"headgate/test/kit/testlog"
)

type validationOutcome int

const (
	passes validationOutcome = iota
	fails
	// stalls leaves the challenge open with an error, as step-ca and Vault do.
	stalls
	// hangs leaves the challenge open without an error.
	hangs
)

// testEnv runs a Manager, which orders and renews certificates, against an in-memory ACME CA and DNS resolver. It uses the fake clock
// of testing/synctest. testEnv itself is the CA: it is the HTTP transport for all URLs that start with fake://.
type testEnv struct {
	t        *testing.T
	settings config.ACME
	dir      string
	*Manager
	stop   func()
	wanted []claim.Order // the hostnames that need a certificate; they are kept across restarts of the Manager

	mu        sync.Mutex                   // guards the fields below
	outcomes  map[string]validationOutcome // by name; a name that is not listed passes
	addresses map[string]string            // the IP address of each name; a name that is not listed points at the gateway
	accounts  map[string]string            // the status of each account, keyed by the X coordinate of its public key
	// refusal, if it is set, is the response to every new order and deactivation.
	refusal             *acme.Problem
	retryAfter          string                 // the Retry-After header of that response, and of authorizations
	orders              map[string][]time.Time // when each name was ordered
	namedReplaced       []bool                 // for each order, whether it had the field "replaces"
	validationRequested map[string]bool        // by name
	chains              map[string][]byte      // the issued certificates in PEM, by name
	revokedBy           []string               // which key signed each revocation: "account" or "certificate"
	// suggestedRenewal is the start of the renewal window that the CA suggests to a client of directoryWithARI.
	suggestedRenewal time.Time

	log testlog.Buffer
}

const gatewayAddress = "192.0.2.1"

// directoryWithARI is a second directory URL of the fake CA, which also offers ACME Renewal Information. It needs its own URL, because the
// ACME client library (acmez) caches each directory for the whole process.
const directoryWithARI = "fake://ca/directory/ari"

// The test may change env.settings, and then calls env.start.
func simulate(t *testing.T, test func(t *testing.T, env *testEnv)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		env := &testEnv{
			t: t, dir: t.TempDir(), stop: func() {},
			settings: config.ACME{Email: "ops@example.com", CA: "fake://ca/directory", Challenge: config.HTTP01, OrdersPerNamespace: 100},
			outcomes: map[string]validationOutcome{}, addresses: map[string]string{}, accounts: map[string]string{},
			orders: map[string][]time.Time{}, validationRequested: map[string]bool{}, chains: map[string][]byte{},
		}
		defer func() { env.stop() }() // a closure, because start replaces env.stop
		test(t, env)
	})
}

func (e *testEnv) start() {
	e.stop()
	m := New(Config{
		ACME: e.settings, Host: "a", Dir: e.dir, Now: time.Now, Log: slog.New(slog.NewTextHandler(&e.log, nil)),
		SetTokens: func(context.Context, map[string]string) error { return nil },
		Addresses: func() []netip.Addr { return []netip.Addr{netip.MustParseAddr(gatewayAddress)} },
	})
	m.resolve = e.resolveName
	m.ca.transport.RegisterProtocol("fake", e)
	if err := errors.Join(m.loadRecords(e.t.Context()), m.ca.loadRoots("")); err != nil {
		e.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(e.t.Context())
	var tasks sync.WaitGroup
	tasks.Go(func() { m.ca.monitor(ctx, m.wakeScheduler) })
	tasks.Go(func() { _ = m.schedule(ctx) })
	e.Manager = m
	e.stop = func() {
		cancel()
		tasks.Wait()
	}
	m.Want(e.wanted)
}

func (e *testEnv) requestNames(namespace string, names ...string) {
	e.wanted = slices.Clone(e.wanted) // the Manager still has the old list
	for _, name := range names {
		e.wanted = append(e.wanted, claim.Order{Name: model.HostName(name), Object: problem.Object{Namespace: namespace}})
	}
	slices.SortFunc(e.wanted, func(a, b claim.Order) int { return strings.Compare(string(a.Name), string(b.Name)) })
	e.Want(e.wanted)
}

func numberedNames(format string, count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprintf(format, i))
	}
	return names
}

func (e *testEnv) setValidation(outcome validationOutcome, address string, names ...string) {
	e.withLock(func() {
		for _, name := range names {
			e.outcomes[name] = outcome
			e.addresses[name] = address
		}
	})
}

func (e *testEnv) withLock(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f()
}

func (e *testEnv) advance(d time.Duration) {
	synctest.Sleep(d)
}

func (e *testEnv) ordersOf(name string) []time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.orders[name])
}

func (e *testEnv) status(name string) Managed {
	list := e.List()
	return list[slices.IndexFunc(list, func(managed Managed) bool { return managed.Name == name })]
}

func (e *testEnv) wantState(name, state string, texts ...string) {
	e.t.Helper()
	got := e.status(name)
	if got.State != state {
		e.t.Fatalf("got %+v, want the state %s", got, state)
	}
	for _, text := range texts {
		if !strings.Contains(got.Error, text) {
			e.t.Fatalf("got %+v, want an error with %q", got, text)
		}
	}
}

func (e *testEnv) resolveName(_ context.Context, name string) ([]netip.Addr, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if address := e.addresses[name]; address != "" {
		return []netip.Addr{netip.MustParseAddr(address)}, nil
	}
	return []netip.Addr{netip.MustParseAddr(gatewayAddress)}, nil
}

// signedRequest has the fields of an ACME request that the fake CA reads. A request is a JSON Web Signature (JWS), but the fake CA checks
// no signatures.
type signedRequest struct {
	KeyID              string             `json:"kid"`
	JWK                struct{ X string } // the public key; its X coordinate serves as the account's ID
	OnlyReturnExisting bool
	Identifiers        []acme.Identifier
	CSR, Status        string
	Replaces           string
}

func readSigned(r *http.Request) (s signedRequest) {
	var jws struct{ Protected, Payload string }
	if r.Body != nil {
		_ = json.NewDecoder(r.Body).Decode(&jws)
	}
	for _, part := range []string{jws.Protected, jws.Payload} {
		text, _ := base64.RawURLEncoding.DecodeString(part)
		_ = json.Unmarshal(text, &s) // a POST-as-GET has no payload
	}
	return s
}

func (e *testEnv) RoundTrip(r *http.Request) (*http.Response, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	response := httptest.NewRecorder()
	response.Header().Set("Replay-Nonce", "nonce")
	switch body := e.respond(response.Header(), r).(type) {
	case []byte:
		response.Header().Set("Content-Type", "application/pem-certificate-chain")
		_, _ = response.Write(body)
	case acme.Problem:
		response.Header().Set("Content-Type", "application/problem+json")
		response.WriteHeader(body.Status)
		_ = json.NewEncoder(response).Encode(body)
	default:
		response.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(response).Encode(body)
	}
	return response.Result(), nil
}

func (e *testEnv) respond(header http.Header, r *http.Request) any {
	const base = "fake://ca/"
	request := readSigned(r)
	resource, name, _ := strings.Cut(r.URL.Path[1:], "/") // for example "challenge" and "shop.test"
	// Most requests name their account by its URL. A request to create or find an account carries the public key instead.
	account := strings.TrimPrefix(request.KeyID, base+"account/")
	if request.KeyID == "" {
		account = request.JWK.X
	}
	switch {
	case e.accounts[account] == acme.StatusDeactivated:
		return acme.Problem{Type: acme.ProblemTypeUnauthorized, Status: http.StatusForbidden, Detail: "the account is deactivated"}
	case request.KeyID != "" && e.accounts[account] == "": // Caddy 2.6 responds like this for an unknown account
		return acme.Problem{Type: acme.ProblemTypeServerInternal, Status: http.StatusInternalServerError}
	}
	switch resource {
	case "directory":
		urls := acme.Directory{NewNonce: base + "nonce", NewAccount: base + "account", NewOrder: base + "order", RevokeCert: base + "revoke"}
		if r.URL.String() == directoryWithARI {
			urls.RenewalInfo = base + "renewal"
		}
		return urls
	case "renewal":
		var info acme.RenewalInfo
		info.SuggestedWindow.Start = e.suggestedRenewal
		info.SuggestedWindow.End = e.suggestedRenewal.Add(time.Minute)
		return info
	case "account":
		if request.OnlyReturnExisting && e.accounts[account] == "" {
			return acme.Problem{Type: acme.ProblemTypeAccountDoesNotExist, Status: http.StatusBadRequest}
		}
		if request.Status != "" && e.refusal != nil {
			return *e.refusal
		}
		e.accounts[account] = cmp.Or(request.Status, acme.StatusValid)
		header.Set("Location", base+"account/"+account)
		return acme.Account{Status: acme.StatusValid}
	case "order":
		name = request.Identifiers[0].Value
		e.orders[name] = append(e.orders[name], time.Now())
		e.namedReplaced = append(e.namedReplaced, request.Replaces != "")
		if e.refusal != nil {
			header.Set("Retry-After", e.retryAfter)
			return *e.refusal
		}
		e.validationRequested[name] = false
		return acme.Order{
			Status: acme.StatusPending, Identifiers: request.Identifiers,
			Authorizations: []string{base + "authorization/" + name}, Finalize: base + "finalize/" + name,
		}
	case "challenge":
		e.validationRequested[name] = true
		return e.authorization(name).Challenges[0]
	case "authorization":
		header.Set("Retry-After", e.retryAfter)
		return e.authorization(name)
	case "finalize":
		e.chains[name] = e.sign(request.CSR)
		return acme.Order{Status: acme.StatusValid, Certificate: base + "certificate/" + name}
	case "certificate":
		return e.chains[name]
	case "revoke":
		// A request that is signed with the account's key names the account. One that is signed with the certificate's key does not.
		signedBy := "certificate"
		if request.KeyID != "" {
			signedBy = "account"
		}
		e.revokedBy = append(e.revokedBy, signedBy)
	}
	// The remaining requests, for a nonce or a revocation, need no response body.
	return struct{}{}
}

func (e *testEnv) authorization(name string) acme.Authorization {
	challenge := acme.Challenge{Type: acme.ChallengeTypeHTTP01, URL: "fake://ca/challenge/" + name, Token: "token", Status: acme.StatusPending}
	refused := &acme.Problem{Type: acme.ProblemTypeConnection, Detail: "connection refused"}
	if e.validationRequested[name] {
		// The outcome "hangs" has no case, because it leaves the challenge pending.
		switch e.outcomes[name] {
		case passes:
			challenge.Status = acme.StatusValid
		case fails:
			challenge.Status = acme.StatusInvalid
			challenge.Error = refused
		case stalls:
			challenge.Error = refused
		}
	}
	identifier := acme.Identifier{Type: "dns", Value: name}
	return acme.Authorization{Identifier: identifier, Status: challenge.Status, Challenges: []acme.Challenge{challenge}}
}

func (e *testEnv) sign(encodedCSR string) []byte {
	der, _ := base64.RawURLEncoding.DecodeString(encodedCSR)
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		e.t.Error(err)
		return nil
	}
	template := &x509.Certificate{DNSNames: csr.DNSNames, NotBefore: time.Now(), NotAfter: time.Now().Add(90 * day)}
	return testcert.PEM("CERTIFICATE", testcert.SignPublicKey(testcert.Issue(nil, "fake CA"), csr.PublicKey, template))
}
