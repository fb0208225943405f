package reconcile

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
)

// numberedHostTLS returns TLS settings for the hostnames a, b, c and so on. Each number stands for a different TLS server block.
// For example, (3, 4) gives server 3 to "a" and server 4 to "b".
func numberedHandshakes(numbers ...int) (t model.HostTLS) {
	for i, n := range numbers {
		id := fmt.Sprintf("%032x", n)
		t.Servers = append(t.Servers, &model.TLSServer{ID: id, Ciphers: model.Ciphers{List: fmt.Sprint("LIST", n)}})
		t.Hosts = append(t.Hosts, model.TLSHost{Name: model.HostName(rune('a' + i)), Server: id, Authority: id})
	}
	return t
}

// Each change of TLS settings needs a reload. After four reloads with long-lived connections, the fifth must wait for plan.Turn.
// A new Ingress, "c", needs no reload and is pushed at once.
func TestHandshakesWaitTheirTurn(t *testing.T) {
	scenario(t, func(t *testing.T, w *world) {
		w.serve("a b")
		w.change(func(n *fakeNginx) { n.lasting = true })
		for n := range 4 {
			w.builder.hostTLS = numberedHandshakes(n)
			w.follow("a b", "reload")
		}
		w.builder.hostTLS = numberedHandshakes(9)
		w.follow("a b c", "push")
		if got := fmt.Sprint(w.loop.Status().Problems); !strings.Contains(got, "SettingsWait") || !strings.Contains(got, "503") {
			t.Errorf("problems: %s", got)
		}
		w.wait(plan.Turn + time.Second)
		w.want("a b c", "reload")
	})
}

// While the loop searches for the cause of a failed `nginx -t`, only validated TLS servers may be loaded. Here, that is server 3.
func TestHandshakesDuringASearch(t *testing.T) {
	desired := numberedHandshakes(3, 4, 5)
	l := &Loop{cleared: map[string]bool{desired.Servers[0].ID: true}}
	l.applied.Config.HostTLS = numberedHandshakes(1, 2)
	got := l.handshakesDuringSearch(desired)
	if len(plan.ChangedHandshakes(got, numberedHandshakes(3, 2))) > 0 || len(got.Servers) != 2 {
		t.Errorf("got %+v, want the validated server for a, the former one for b and none for c", got)
	}
}

func TestHandshakesAreRemembered(t *testing.T) {
	file, want := t.TempDir()+"/applied.json", numberedHandshakes(1)
	if err := remember(nginxconf.Config{HostTLS: want}, model.Profile{}, 0).write(file); err != nil {
		t.Fatal(err)
	}
	m, err := readStoredConfig(file)
	if got := m.config().HostTLS; err != nil || len(plan.ChangedHandshakes(got, want)) > 0 || *got.Servers[0] != *want.Servers[0] {
		t.Errorf("got %+v, %v", got, err)
	}
}
