package howto

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"sync"
)

// hetznerMock is a fake Hetzner Cloud API for the test of docs/operations/floating-ips.md. The guide moves floating IP 7 from server 4712
// to server 4711, the edge host. As in the real API, the move is an asynchronous action, which the client must poll.
// The mock always gives that action the ID 13.
type hetznerMock struct {
	mu            sync.Mutex // guards the fields below
	pendingServer int        // the target of the pending action
	currentServer int        // the server that has the floating IP
	refusedOnce   bool       // the first assignment is refused, to test that it is retried
}

const hetznerToken = "token-of-the-mock"

func (h *host) startHetznerMock() {
	m := &hetznerMock{currentServer: 4712}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/floating_ips", m.list)
	mux.HandleFunc("POST /v1/floating_ips/7/actions/assign", m.assign)
	mux.HandleFunc("GET /v1/actions/13", m.finishAction)
	h.servePublicSite("api.hetzner.cloud", func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+hetznerToken {
			http.Error(w, `{"error": {"code": "unauthorized"}}`, http.StatusUnauthorized)
			return
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		mux.ServeHTTP(w, r)
	})
	h.env = append(h.env, "HCLOUD_TOKEN="+hetznerToken)
}

// The guide's address is on the second page.
func (m *hetznerMock) list(w http.ResponseWriter, r *http.Request) {
	if r.FormValue("page") != "2" {
		fmt.Fprint(w, `{"meta": {"pagination": {"next_page": 2}}, "floating_ips": [
			{"id": 5, "type": "ipv4", "ip": "203.0.113.1", "server": null},
			{"id": 6, "type": "ipv6", "ip": "2001:db8:1:2::/64", "server": null}]}`)
		return
	}
	fmt.Fprintf(w, `{"meta": {"pagination": {"next_page": null}}, "floating_ips": [
		{"id": 7, "type": "ipv4", "ip": "203.0.113.10", "server": %d}]}`, m.currentServer)
}

func (m *hetznerMock) assign(w http.ResponseWriter, r *http.Request) {
	var request struct{ Server int }
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil || request.Server != 4711 {
		http.Error(w, `{"error": {"code": "invalid_input"}}`, http.StatusBadRequest)
		return
	}
	if !m.refusedOnce {
		m.refusedOnce = true
		http.Error(w, `{"error": {"code": "locked"}}`, http.StatusLocked)
		return
	}
	m.pendingServer = request.Server
	w.WriteHeader(http.StatusCreated)
	fmt.Fprint(w, `{"action": {"id": 13, "status": "running"}}`)
}

// finishAction handles the poll. It completes the move by routing the floating IP to the edge host.
func (m *hetznerMock) finishAction(w http.ResponseWriter, _ *http.Request) {
	const floatingIP, edgeHostIP = "203.0.113.10", "192.0.2.11"
	output, err := exec.Command("ip", "-n", "outside", "route", "replace", floatingIP, "via", edgeHostIP).CombinedOutput()
	if err != nil {
		fmt.Fprintf(w, `{"action": {"id": 13, "status": "error", "error": {"message": %q}}}`, output)
		return
	}
	m.currentServer = m.pendingServer
	fmt.Fprint(w, `{"action": {"id": 13, "status": "success"}}`)
}
