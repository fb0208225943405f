package policy_test

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/internal/process"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// To begin with the running nginx of an earlier release, set HEADGATE_TEST_FIRST_HOST to its binary.
func TestANewNginxKeepsLogoutsAndBindings(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, "")
	d.Binary = cmp.Or(os.Getenv("HEADGATE_TEST_FIRST_HOST"), product.Binary())
	d.Start()
	s := d.addSite(t)
	s.startOIDCProvider()
	s.applyPolicy("login", oidcLoginSpec(""))
	app := s.subdomainIngress("app", "/", "login")
	leaving, staying := s.newBrowser(), s.newBrowser()
	leaving.logIn(app, 0)
	staying.logIn(app, 0)
	copiedCookie := leaving.cookieHeader(app)
	leaving.load(app+"/.headgate/logout", "303")

	sticky := d.addSite(t)
	pods := startPodsOnOnePort(t, 3)
	service := product.Service{Name: "web", Spec: "sessionAffinity: ClientIP"}
	sticky.apply("service-web", service.At(pods[:2]...))
	sticky.applyIngress("web", "/", "")
	podsOfClients := func() (chosen []string) {
		for i := range 40 {
			chosen = append(chosen, sticky.send(httpclient.Request{URL: "/", From: fmt.Sprint("127.1.0.", i+1)}).Body)
		}
		return chosen
	}
	sticky.awaitSync()
	bound := podsOfClients()
	if !slices.Contains(bound, pods[0]) || !slices.Contains(bound, pods[1]) {
		t.Fatalf("the clients are not spread over both pods: %q", bound)
	}
	sticky.apply("service-web", service.At(pods...))
	sticky.awaitSync()

	if d.Binary != product.Binary() {
		d.Kill()
		d.Binary = product.Binary()
		d.Start()
		product.Until(t, "the bindings are saved", func() bool {
			_, err := os.Stat(filepath.Join(d.RuntimeDir, "proxy/bindings/all.clients"))
			return err == nil
		})
	}
	expectNothingForgotten := func() {
		t.Helper()
		d.Settle(t)
		staying.load(app+"/", "web")
		s.expectResponse(get(app+"/", copiedCookie), "401")
		if got := podsOfClients(); !slices.Equal(got, bound) {
			t.Errorf("clients have moved:\n%q\n%q", bound, got)
		}
	}
	oldWorkers := product.Children(t, d.Settle(t).Proxy.MasterPID)
	if output := d.Output("proxy", "upgrade"); !strings.Contains(output, "nginx was replaced") {
		t.Fatal(output)
	}
	product.Until(t, "the old workers accept no more requests", func() bool {
		return !slices.ContainsFunc(oldWorkers, func(pid int) bool {
			title, _ := process.ByPID(pid).CommandLine() // empty once the process has ended
			return title == "nginx: worker process"
		})
	})
	expectNothingForgotten()

	d.Stop()
	product.Must(t, os.RemoveAll(d.RuntimeDir))
	d.Start()
	// A worker that used the copy on disk would wait for this lock, as it would for a stalled disk.
	onDisk, err := os.Open(filepath.Join(d.StateDir, "bodies/bindings/all.clients"))
	product.Must(t, err)
	defer func() { product.Must(t, onDisk.Close()) }()
	product.Must(t, syscall.Flock(int(onDisk.Fd()), syscall.LOCK_EX))
	expectNothingForgotten()
}

func startPodsOnOnePort(t *testing.T, count int) (addresses []string) {
	_, port, _ := net.SplitHostPort(product.FreeAddress(t))
	for i := range count {
		address := fmt.Sprintf("127.2.0.%d:%s", i+1, port)
		listener, err := net.Listen("tcp", address)
		product.Must(t, err)
		respond := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, address) }
		pod := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(respond)}}
		pod.Start()
		t.Cleanup(pod.Close)
		addresses = append(addresses, address)
	}
	return addresses
}

func TestOnlyTheSeriesOfDeletedPoliciesExpire_Integration(t *testing.T) {
	t.Parallel()
	clock := product.NewClock(t)
	d := newDaemon(t, "")
	d.Env = append(d.Env, "HEADGATE_PROXY_BINARY="+product.WrapProxy(t, product.Proxy(), clock.Variables))
	d.Start()
	s := d.addSite(t)
	for _, name := range []string{"idle", "deleted"} {
		s.applyPolicy("limit-"+name, "limits: [{requests: 1, per: minute}]")
		s.applyPolicy("cache-"+name, "cache: {ttl: 1m}")
		s.applyPolicy("clients-"+name, "clients: {deny: [127.1.0.9/32]}")
		s.applyIngress(name, "/"+name, fmt.Sprintf("limit-%[1]s, cache-%[1]s, clients-%[1]s", name))
		s.awaitResponse(get("/"+name), "429")
		s.expectResponse(httpclient.Request{URL: "/" + name, From: "127.1.0.9"}, "403")
	}
	seriesOf := func(name string) (count int) {
		for line := range strings.Lines(d.Scrape(t.Context()).Body) {
			if strings.Contains(line, "policy=") && strings.Contains(line, "-"+name+`"`) {
				count++
			}
		}
		return count
	}
	product.Until(t, "each policy has a series", func() bool { return seriesOf("idle") == 3 && seriesOf("deleted") == 3 })
	s.applyIngress("deleted", "/deleted", "")
	s.awaitSync()
	product.Until(t, "the series expire", func() bool {
		clock.Jump(t, time.Minute)
		return seriesOf("deleted") == 0
	})
	if got := seriesOf("idle"); got != 3 {
		t.Errorf("the policies in use have %d series, want 3", got)
	}
}
