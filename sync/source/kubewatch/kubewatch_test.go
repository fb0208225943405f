package kubewatch

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"
	"pgregory.net/rapid"

	"headgate/gateway/snapshot"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// After random puts and removes, the snapshot must hold exactly the remaining objects, sorted. An earlier snapshot must not change.
func TestSnapshotsAreSortedAndImmutable(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table := newTables()
		want := map[snapshot.Key]*snapshot.Service{}
		keys := rapid.Custom(func(t *rapid.T) snapshot.Key {
			namespace := rapid.SampledFrom([]string{"a", "b"}).Draw(t, "ns")
			name := rapid.StringMatching(`[a-d]{1,2}`).Draw(t, "name")
			return snapshot.Key{Namespace: namespace, Name: name}
		})
		var earlier, earlierCopy []*snapshot.Service
		for range rapid.IntRange(0, 60).Draw(t, "steps") {
			key := keys.Draw(t, "key")
			switch rapid.IntRange(0, 3).Draw(t, "step") {
			case 0, 1: // puts are twice as likely as removes
				o := &snapshot.Service{Key: key}
				table.put(&cachedObject{id: objectID{"Service", key}, value: o})
				want[key] = o
			case 2:
				table.remove(objectID{"Service", key})
				delete(want, key)
			case 3:
				earlier = table.snapshot().Services
				earlierCopy = slices.Clone(earlier)
			}
		}
		got := table.snapshot().Services
		if len(got) != len(want) || !slices.IsSortedFunc(got, func(a, b *snapshot.Service) int { return a.Compare(b.Key) }) {
			t.Fatalf("%d objects, want %d sorted", len(got), len(want))
		}
		for _, o := range got {
			if want[o.Key] != o {
				t.Fatalf("%s is not the object that was stored last", o.Key)
			}
		}
		if !slices.Equal(earlier, earlierCopy) {
			t.Fatal("a list that was handed out has changed")
		}
	})
}

func objectMeta(name, uid, version string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: "shop", Name: name, UID: types.UID(uid), ResourceVersion: version}
}

func convert(t *testing.T, objects *objectCache, in any) *cachedObject {
	t.Helper()
	kind, _ := snapshot.KindNamed(reflect.TypeOf(in).Elem().Name())
	out, err := objects.transform(kind)(in)
	if err != nil {
		t.Fatal(err)
	}
	return out.(*cachedObject)
}

func TestObjectCacheReturnsSamePointerForSameVersion(t *testing.T) {
	objects := newObjectCache()
	first := convert(t, objects, &corev1.Service{ObjectMeta: objectMeta("web", "u1", "5")})
	if again := convert(t, objects, &corev1.Service{ObjectMeta: objectMeta("web", "u1", "5")}); again != first {
		t.Error("the same version must give the same copy")
	}
	if out, _ := objects.transform(snapshot.Kind{})(first); out != first {
		t.Error("an object that is already converted must be returned unchanged")
	}
	updated := convert(t, objects, &corev1.Service{ObjectMeta: objectMeta("web", "u1", "6")})
	recreated := convert(t, objects, &corev1.Service{ObjectMeta: objectMeta("web", "u2", "6")})
	if updated == first || recreated == updated {
		t.Error("a different version or UID must give a new copy")
	}
	if sameName := convert(t, objects, &networkingv1.Ingress{ObjectMeta: objectMeta("web", "u2", "6")}); sameName == recreated {
		t.Error("an object of another kind with the same name must give a new copy")
	}
	// The Service shop/web was deleted and recreated with the UID u2, which has replaced u1 in the cache. If the deletion of u1 is reported
	// late, u2 must stay in the cache.
	objects.drop(updated)
	if convert(t, objects, &corev1.Service{ObjectMeta: objectMeta("web", "u2", "6")}) != recreated {
		t.Error("dropping an object must not remove the object that has taken its name")
	}
	objects.retain(func(objectID) bool { return false })
	if len(objects.entries) != 0 {
		t.Errorf("%d objects are left in the cache, want 0", len(objects.entries))
	}
	// The informer must be able to read the key and the version from the trimmed copy.
	key, err := cache.MetaNamespaceKeyFunc(recreated)
	if err != nil || key != "shop/web" || recreated.GetObjectMeta().GetResourceVersion() != "6" {
		t.Errorf("key %q, %v", key, err)
	}
}

func TestHandlerAppliesInformerEvents(t *testing.T) {
	tables, objects := newTables(), newObjectCache()
	changes := 0
	h := &handler{kind: "Service", tables: tables, objectCache: objects, notifyChanged: func() { changes++ }}
	web := convert(t, objects, &corev1.Service{ObjectMeta: objectMeta("web", "u1", "5")})
	api := convert(t, objects, &corev1.Service{ObjectMeta: objectMeta("api", "u3", "5")})
	names := func() (list []string) {
		for _, o := range tables.snapshot().Services {
			list = append(list, o.Name)
		}
		return list
	}
	const isInInitialList = true
	h.OnAdd(web, isInInitialList)
	h.OnAdd(api, isInInitialList)
	if got := names(); !slices.Equal(got, []string{"api", "web"}) || changes != 2 {
		t.Errorf("%v after %d changes, want api and web after 2", got, changes)
	}
	before := tables.snapshot()
	h.OnUpdate(web, web)
	if changes != 2 || tables.snapshot() != before {
		t.Error("relisting an unchanged object must not count as a change")
	}
	// An informer that has missed a deletion reports it as DeletedFinalStateUnknown. That event may have only the key, and no object.
	h.OnDelete(cache.DeletedFinalStateUnknown{Key: "shop/web", Obj: web})
	if got := names(); !slices.Equal(got, []string{"api"}) || changes != 3 {
		t.Errorf("%v after %d changes, want api after 3", got, changes)
	}
	h.OnDelete(cache.DeletedFinalStateUnknown{Key: "shop/api"})
	if got := names(); len(got) != 0 || changes != 4 {
		t.Errorf("%v after %d changes, want nothing after 4", got, changes)
	}
	h.OnDelete("nonsense")
	h.OnAdd("nonsense", false)
	if changes != 4 || tables.size() != 0 {
		t.Error("events with an unexpected type must be ignored")
	}
}

func TestFQDNEndpointSliceIsReportedAsFault(t *testing.T) {
	tables, objects := newTables(), newObjectCache()
	fqdn := convert(t, objects, &discoveryv1.EndpointSlice{
		ObjectMeta: objectMeta("web-1", "u1", "5"), AddressType: discoveryv1.AddressTypeFQDN,
	})
	tables.put(fqdn)
	s := tables.snapshot()
	if s.EndpointSlices.Len() != 0 || len(s.Faults) != 1 || s.Faults[0].Key.Name != "web-1" {
		t.Errorf("want a fault instead of the EndpointSlice, got %+v", s)
	}
	if !tables.has(fqdn.id) {
		t.Error("an object with a fault must still count as existing")
	}
	tables.put(convert(t, objects, &discoveryv1.EndpointSlice{
		ObjectMeta: objectMeta("web-1", "u1", "6"), AddressType: discoveryv1.AddressTypeIPv4,
	}))
	if s := tables.snapshot(); s.EndpointSlices.Len() != 1 || len(s.Faults) != 0 {
		t.Errorf("want the corrected EndpointSlice without a fault, got %+v", s)
	}
	tables.put(fqdn)
	tables.remove(fqdn.id)
	if s := tables.snapshot(); s.EndpointSlices.Len() != 0 || len(s.Faults) != 0 {
		t.Errorf("want the fault to disappear with its object, got %+v", s)
	}
}

func TestParseResourceReadAndAdvice(t *testing.T) {
	for _, c := range []struct {
		method, url string
		want        resourceRead
		ok          bool
	}{
		{"GET", "/api/v1/services", resourceRead{"list", "", "services", ""}, true},
		{"GET", "/api/v1/services?watch=true", resourceRead{"watch", "", "services", ""}, true},
		{"GET", "/api/v1/namespaces/shop/secrets?fieldSelector=x&watch=1", resourceRead{"watch", "", "secrets", "shop"}, true},
		{"GET", "/apis/networking.k8s.io/v1/ingresses", resourceRead{"list", "networking.k8s.io", "ingresses", ""}, true},
		{
			"GET", "/k8s/clusters/c-1/apis/discovery.k8s.io/v1/namespaces/a/endpointslices",
			resourceRead{"list", "discovery.k8s.io", "endpointslices", "a"}, true,
		},
		{"GET", "/api/v1/namespaces/shop/secrets/one", resourceRead{}, false},
		{"GET", "/apis/coordination.k8s.io/v1/namespaces/a/leases/b", resourceRead{}, false},
		{"PATCH", "/apis/networking.k8s.io/v1/namespaces/a/ingresses", resourceRead{}, false},
		{"GET", "/readyz", resourceRead{}, false},
		{"GET", "/api", resourceRead{}, false},
		{"GET", "/apis/a/b", resourceRead{}, false},
	} {
		request := httptest.NewRequest(c.method, c.url, nil)
		got, ok := parseResourceRead(request)
		if ok != c.ok || (ok && got != c.want) {
			t.Errorf("%s %s: got %+v, %v", c.method, c.url, got, ok)
		}
	}
	const want = `may not watch secrets in namespace shop: run headgate bootstrap with your usual flags, which adds {apiGroups: ` +
		`[""], resources: [secrets], verbs: [list, watch]}`
	if got := (resourceRead{"watch", "", "secrets", "shop"}).advice(); got != want {
		t.Errorf("advice %s", got)
	}
}

func TestHealthIsLoggedOnlyWhenItChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		monitor := newHealthMonitor(slog.New(slog.NewTextHandler(&log, nil)), "/etc/kubeconfig")
		began := time.Now()
		recordPolls := func(errs ...error) {
			for _, err := range errs {
				<-time.After(time.Second)
				monitor.recordPoll(err)
			}
		}
		refused := &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
		recordPolls(refused, refused, refused)
		if c := monitor.currentHealth(); c.Healthy || !c.Since.Equal(began) || c.LastError != "connection refused" {
			t.Errorf("at the start: %+v", c)
		}
		recordPolls(nil)
		healthySince := time.Now()
		recordPolls(nil, refused, nil)
		if c := monitor.currentHealth(); !c.Healthy || !c.Since.Equal(healthySince) || c.LastError != "" {
			t.Errorf("one failure must not count as an outage: %+v", c)
		}
		recordPolls(refused, refused)
		if c := monitor.currentHealth(); c.Healthy || !c.Since.Equal(time.Now()) {
			t.Errorf("two failures in a row must count as an outage: %+v", c)
		}
		recordPolls(refused, nil)
		// Each of the two outages must be logged once. The outage at the start is logged with "retrying". The second outage follows a healthy
		// period, and is logged with "what was read last stays".
		for _, line := range []string{"retrying", "what was read last stays"} {
			if n := strings.Count(log.String(), line); n != 1 {
				t.Errorf("%q was logged %d times:\n%s", line, n, log.String())
			}
		}
		if n := strings.Count(log.String(), "the API server answers"); n != 2 {
			t.Errorf("the recovery was logged %d times, want 2", n)
		}
	})
}

func TestDescribeError(t *testing.T) {
	monitor := newHealthMonitor(slog.New(slog.DiscardHandler), "/etc/kubeconfig")
	for _, c := range []struct {
		err  error
		want string
	}{
		{apierrors.NewUnauthorized("x"), "it refuses our credentials (401): renew the token or certificate in /etc/kubeconfig"},
		{fmt.Errorf("get: %w", context.DeadlineExceeded), "no answer in time"},
		{os.ErrDeadlineExceeded, "no answer in time"},
		{&net.DNSError{Name: "api.test", Err: "no such host", IsNotFound: true}, "its name api.test does not resolve: no such host"},
		{fmt.Errorf(`Get "https://x/readyz": %w`, errors.New("EOF")), "EOF"},
		{
			fmt.Errorf("get: %w", x509.UnknownAuthorityError{}),
			"x509: certificate signed by unknown authority; if the cluster was rebuilt or has a new CA, replace /etc/kubeconfig",
		},
		{errors.New("other"), "other"},
	} {
		if got := monitor.describeError(c.err); got != c.want {
			t.Errorf("%v: got %q, want %q", c.err, got, c.want)
		}
	}
}

// The monitor lists the requests that RBAC has denied. A successful watch of a resource clears both the denied watch and the denied list of
// that resource. Success in one namespace does not clear a cluster-wide denial.
func TestForbiddenRequestsAreTrackedUntilAllowed(t *testing.T) {
	monitor := newHealthMonitor(slog.New(slog.DiscardHandler), "")
	respond := func(url string, status int) {
		monitor.recordResponse(httptest.NewRequest(http.MethodGet, url, nil), status)
	}
	respond("/api/v1/secrets?watch=true", http.StatusForbidden)
	respond("/api/v1/secrets", http.StatusForbidden)
	respond("/api/v1/services", http.StatusForbidden)
	if got := monitor.currentHealth().Forbidden; len(got) != 3 {
		t.Errorf("want three denied requests, got %q", got)
	}
	respond("/api/v1/secrets?watch=true", http.StatusOK)
	respond("/api/v1/namespaces/a/services", http.StatusOK)
	if got := monitor.currentHealth().Forbidden; len(got) != 1 || !strings.HasPrefix(got[0], "may not list services") {
		t.Errorf("want only the list of Services denied, got %q", got)
	}
	if monitor.currentHealth().LastContact.IsZero() {
		t.Error("a response must set LastContact")
	}
	respond("/api/v1/secrets", http.StatusUnauthorized)
	select {
	case <-monitor.pollNow:
	default:
		t.Error("a 401 must trigger an immediate health check")
	}
}

func TestServerAddresses(t *testing.T) {
	for host, want := range map[string]string{
		"https://10.0.0.1:6443":    "[10.0.0.1]",
		"https://[fd00::1]:6443/x": "[fd00::1]",
		"10.0.0.1":                 "[10.0.0.1]",
		"https://api.test:6443":    "[]", // a hostname has no addresses until it is resolved or dialed
	} {
		if got := fmt.Sprint(newServerAddresses(host, func() {}).list()); got != want {
			t.Errorf("%s: got %s, want %s", host, got, want)
		}
	}
	// The address of a connection is recorded. Connecting to the same address twice counts as one change.
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	changed := 0
	addresses := newServerAddresses("https://api.test", func() { changed++ })
	for range 2 {
		conn, err := addresses.dial(t.Context(), "tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
	}
	if got := addresses.list(); !slices.Equal(got, []netip.Addr{netip.MustParseAddr("127.0.0.1")}) || changed != 1 {
		t.Errorf("dialed %v, %d changes", got, changed)
	}
	// Replace api.test by a name that DNS can resolve.
	addresses.hostname = "localhost"
	addresses.resolve(t.Context())
	if len(addresses.resolved) == 0 {
		t.Error("localhost must resolve")
	}
}

func kubeconfigWith(cluster, user string) string {
	return fmt.Sprintf(`apiVersion: v1
kind: Config
clusters: [{name: c, cluster: %s}]
users: [{name: u, user: %s}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
`, cluster, user)
}

func kubeconfigForServer(url string) string {
	return kubeconfigWith("{server: "+url+"}", "{token: secret-token}")
}

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// An error about a kubeconfig must name the file, and must never quote a credential. Every credential in the cases is "secret-token".
func TestLoadKubeconfig(t *testing.T) {
	folder := t.TempDir()
	path := filepath.Join(folder, "kubeconfig")
	config := Config{Kubeconfig: path, Version: "1.2.3"}
	const contextWithoutCluster = `apiVersion: v1
kind: Config
clusters: [{name: c, cluster: {server: https://x}}]
users: [{name: u, user: {token: secret-token}}]
contexts: [{name: x, context: {user: u}}]
current-context: x
`
	withProxyPassword := kubeconfigWith("{server: https://x, proxy-url: 'ftp://u:secret-token@p'}", "{token: secret-token}")
	withMissingCA := kubeconfigWith("{server: https://x, certificate-authority: ca.crt}", "{token: secret-token}")
	for _, c := range []struct{ name, content, want string }{
		{"missing", "", "does not exist: create it, or name another one"},
		{"not YAML", "a: [", "cannot be read"},
		{"an alias", "users: [{user: {token: *secret-token}}]", "line 1: an alias"},
		{"a tag", "users: [{user: {token: !!int secret-token}}]", "does not fit its tag"},
		{"not base64", "users: [{user: {client-key-data: secret-token}}]", "not base64"},
		{"a user twice", "users: [{name: u, user: {token: secret-token}}, {name: u, user: {token: secret-token}}]", "the same name"},
		{"a proxy with a password", withProxyPassword, "proxy-url is invalid"},
		{"UTF-16 without a BOM", "{\x00}\x00\r\x00\n\x00", "UTF-16 without a byte order mark"},
		{"empty", "{}", "has no current-context: write the name of one of its contexts"},
		{"context without cluster", contextWithoutCluster, "cannot be used"},
		{"missing certificate", withMissingCA, "ca.crt"},
	} {
		if c.content != "" {
			writeFile(t, path, c.content) // the first case has no content, so its file does not exist
		}
		_, err := loadKubeconfig(config)
		if err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), path) {
			t.Errorf("%s: got %v", c.name, err)
		}
		if err != nil && strings.Contains(err.Error(), "secret-token") {
			t.Errorf("%s: the error shows a token", c.name)
		}
	}
	// A valid kubeconfig may name its CA and its token by paths that are relative to its own folder.
	writeFile(t, path, kubeconfigWith("{server: https://127.0.0.1:1, certificate-authority: ca.crt}",
		"{token: secret-token, tokenFile: token}"))
	writeFile(t, filepath.Join(folder, "ca.crt"), "one")
	writeFile(t, filepath.Join(folder, "token"), "one")
	first, err := loadKubeconfig(config)
	if err != nil {
		t.Fatal(err)
	}
	if first.config.UserAgent != "headgate/1.2.3" {
		t.Errorf("want headgate's version in the User-Agent, got %q", first.config.UserAgent)
	}
	if first.config.BearerTokenFile != filepath.Join(folder, "token") || string(first.config.CAData) != "one" {
		t.Errorf("want the token file and the CA from the kubeconfig's folder, got %s", first.config)
	}
	if want := []string{path, filepath.Join(folder, "ca.crt"), filepath.Join(folder, "token")}; !slices.Equal(first.files, want) {
		t.Errorf("files %v", first.files)
	}
	writeFile(t, filepath.Join(folder, "token"), "two")
	if again, _ := loadKubeconfig(config); again.contentHash != first.contentHash || again.tokenHash == first.tokenHash {
		t.Error("a new tokenFile must change the token's fingerprint, but not the kubeconfig's")
	}
	writeFile(t, filepath.Join(folder, "ca.crt"), "two")
	if again, _ := loadKubeconfig(config); again.contentHash == first.contentHash {
		t.Error("a new CA must change the kubeconfig's fingerprint")
	}
}

func TestNewRequiresKubeconfigAndStartsEmpty(t *testing.T) {
	if _, err := New(Config{}); err == nil {
		t.Error("no kubeconfig must be an error")
	}
	s, err := New(Config{Kubeconfig: "/none"})
	if err != nil {
		t.Fatal(err)
	}
	if got, complete := s.Snapshot(); got == nil || complete {
		t.Error("before Run, want an empty incomplete snapshot")
	}
	if s.Client() != nil || len(s.APIServers()) != 0 {
		t.Error("before Run, want no client and no API servers")
	}
}

// Run must return when it is canceled, even if the server does not behave like an API server.
func TestRunEndsWhateverTheServerDoes(t *testing.T) {
	var agents sync.Map
	var hits atomic.Int32
	for name, serve := range map[string]http.HandlerFunc{
		"not found": func(w http.ResponseWriter, r *http.Request) { http.NotFound(w, r) },
		"refuses":   func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) },
		"garbage":   func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "{") },
		"hangs":     func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
	} {
		t.Run(name, func(t *testing.T) {
			hitsOfEarlierCases := hits.Load()
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				hits.Add(1)
				agents.Store(r.UserAgent(), true)
				serve(w, r)
			}))
			defer server.Close()
			path := filepath.Join(t.TempDir(), "kubeconfig")
			writeFile(t, path, kubeconfigForServer(server.URL))
			source, err := New(Config{Kubeconfig: path, Version: "9"})
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- source.Run(ctx) }()
			deadline := time.After(10 * time.Second)
			// Let Run struggle with the server before canceling it. Normally, that means waiting until Health reports an error.
			// The "garbage" server passes the health check, because it responds with 200. There, wait until Run has sent several requests.
			const severalRequests = 6
			for source.Health().LastError == "" {
				requestsToThisServer := hits.Load() - hitsOfEarlierCases
				if name == "garbage" && requestsToThisServer >= severalRequests {
					break
				}
				select {
				case <-deadline:
					t.Fatal("Health reports no error")
				case <-time.After(10 * time.Millisecond):
				}
			}
			if _, complete := source.Snapshot(); complete {
				t.Error("the snapshot is complete although nothing could be listed")
			}
			cancel()
			select {
			case err := <-ended:
				if err != nil {
					t.Error(err)
				}
			case <-time.After(10 * time.Second):
				t.Fatal("Run does not end")
			}
		})
	}
	agents.Range(func(agent, _ any) bool {
		if agent != "headgate/9" {
			t.Errorf("User-Agent %q", agent)
		}
		return true
	})
	if hits.Load() == 0 {
		t.Error("no server received a request")
	}
}

// Run must use a replaced kubeconfig immediately, long before it would check the file again anyway (every rescanInterval).
func TestRunFollowsTheKubeconfig(t *testing.T) {
	// Each version of the kubeconfig has its number in the server URL's path, so a request shows which version is in use.
	versions := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		version, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		select {
		case versions <- version:
		default:
		}
		http.NotFound(w, r)
	}))
	defer server.Close()
	// mount updates the folder as the kubelet does for a Secret volume: it atomically points the symlink ..data at a new subfolder.
	mount := func(t *testing.T, folder, version string) {
		t.Helper()
		content := filepath.Join(folder, "..version-"+version)
		if err := os.MkdirAll(content, 0o700); err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(content, "kubeconfig"), kubeconfigForServer(server.URL+"/"+version))
		link := filepath.Join(folder, "..data")
		if err := errors.Join(os.Symlink(filepath.Base(content), link+"_tmp"), os.Rename(link+"_tmp", link)); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		name string
		swap func(t *testing.T, folder, version string)
	}{
		{"a mounted Secret", mount},
		{"a file that is renamed over", func(t *testing.T, folder, version string) {
			t.Helper()
			path := filepath.Join(folder, "kubeconfig")
			writeFile(t, path+".new", kubeconfigForServer(server.URL+"/"+version))
			if err := os.Rename(path+".new", path); err != nil {
				t.Fatal(err)
			}
		}},
		{"a folder that is replaced", func(t *testing.T, folder, version string) {
			t.Helper()
			if err := os.Mkdir(folder+version, 0o700); err != nil {
				t.Fatal(err)
			}
			writeFile(t, filepath.Join(folder+version, "kubeconfig"), kubeconfigForServer(server.URL+"/"+version))
			if err := errors.Join(os.Rename(folder, folder+version+".old"), os.Rename(folder+version, folder)); err != nil {
				t.Fatal(err)
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			folder := filepath.Join(t.TempDir(), "kube")
			mount(t, folder, "1")
			path := filepath.Join(folder, "kubeconfig")
			if err := os.Symlink(filepath.Join("..data", "kubeconfig"), path); err != nil {
				t.Fatal(err)
			}
			source, err := New(Config{Kubeconfig: path})
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- source.Run(ctx) }()
			defer func() {
				cancel()
				if err := <-ended; err != nil {
					t.Error(err)
				}
			}()
			expectVersion(t, versions, "1")
			for _, version := range []string{"2", "3"} {
				c.swap(t, folder, version)
				expectVersion(t, versions, version)
			}
		})
	}
}

func expectVersion(t *testing.T, versions <-chan string, want string) {
	t.Helper()
	deadline := time.After(rescanInterval / 2)
	for {
		select {
		case got := <-versions:
			if got == want {
				return
			}
		case <-deadline:
			t.Fatalf("no request used version %s of the kubeconfig", want)
		}
	}
}

func TestClientGoLogLevelsAreLowered(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(demotingHandler{slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})})
	log.Log(t.Context(), slog.LevelDebug, "verbose")
	log.Info("info")
	log.With("a", 1).WithGroup("g").Error("error", "b", 2)
	got := out.String()
	if strings.Contains(got, "verbose") {
		t.Errorf("want verbose messages dropped:\n%s", got)
	}
	if !strings.Contains(got, "level=DEBUG msg=info") {
		t.Errorf("want INFO lowered to DEBUG:\n%s", got)
	}
	if !strings.Contains(got, "level=WARN msg=error a=1 g.b=2") {
		t.Errorf("want ERROR lowered to WARN, with its attributes:\n%s", got)
	}
	out.Reset()
	log = slog.New(demotingHandler{slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelInfo})})
	log.Info("info")
	if out.Len() > 0 {
		t.Errorf("want the lowered message hidden at the level INFO, got %s", out.String())
	}
}
