package nginx_test

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"testing"

	"headgate/gateway/model"
)

// TestMoreCertificatesThanAreHeld: a worker frees parsed certificates as soon as it holds too many. Whoever asks for one of
// them gets it anyway, connections that were made with it go on, and nothing is freed twice.
func TestMoreCertificatesThanAreHeld_Integration(t *testing.T) {
	t.Parallel()
	const held, all = 1024, 1100 // CERTIFICATES of lua/headgate/init/parts/certificates.lua
	settings := dpSettings()
	settings.WorkerProcesses = 1
	p := dpStart(t, settings)
	name := func(i int) string { return fmt.Sprintf("c%d.test", i) }
	for i := range all {
		id := model.CertificateID(fmt.Sprintf("d/c%d", i))
		p.model.Certificates = append(p.model.Certificates, dpCertificate(t, id, name(i)))
		p.model.Hosts = append(p.model.Hosts, &model.Host{Name: model.HostName(name(i)), TLS: true, Certificate: id})
	}
	p.push()
	before := p.state().Workers
	shake := func(i int) *tls.Conn {
		t.Helper()
		conn, err := tls.Dial("tcp", p.https.String(), &tls.Config{InsecureSkipVerify: true, ServerName: name(i)}) //nolint:gosec // the test's own
		if err != nil {
			t.Fatalf("%s: %v", name(i), err)
		}
		if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != name(i) {
			t.Fatalf("SNI %s: %s", name(i), got)
		}
		return conn
	}
	first := shake(0)
	defer func() { _ = first.Close() }()
	answers := bufio.NewReader(first)
	useFirst := func() {
		t.Helper()
		if _, err := io.WriteString(first, "HEAD / HTTP/1.1\r\nHost: "+name(0)+"\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		res, err := http.ReadResponse(answers, &http.Request{Method: http.MethodHead})
		if err != nil || res.StatusCode != http.StatusNotFound {
			t.Fatalf("the first connection got %v, %v", res, err)
		}
		_ = res.Body.Close()
	}
	visit := func(i int) {
		t.Helper()
		_ = shake(i).Close()
		if i%50 == 0 {
			useFirst() // on a busy machine, nginx would close it as idle
		}
	}
	for range 2 { // in turn: each is one that is not held
		for i := range all {
			visit(i)
		}
	}
	for range 2 { // a renewed one takes the place of another while it is held
		renewed := dpCertificate(t, p.model.Certificates[all-1].ID, name(all-1))
		p.model.Certificates[all-1] = renewed
		p.push()
		conn := shake(all - 1)
		if !bytes.Equal(conn.ConnectionState().PeerCertificates[0].Raw, renewed.Chain[0]) {
			t.Error("the certificate before is still served")
		}
		_ = conn.Close()
	}
	for i := all - held/2; i < all; i++ { // these are held
		visit(i)
	}
	useFirst()
	after := p.state().Workers
	if len(before) != 1 || len(after) != 1 || before[0].PID != after[0].PID || len(after[0].Errors) > 0 {
		t.Errorf("the workers were %+v and are %+v", before, after)
	}
}
