package chaos

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/test/kit/product"
)

// This file has the chaos scenarios in which the Kubernetes API server, or the daemon's connection to it, fails.
// Client load runs during each scenario, and stopping the load checks that no request has failed.

// isSourceUnhealthy reports whether the daemon has read the cluster before, but cannot read it now.
func unwell(s admin.Status) bool { return s.Source.Synced && !s.Source.Healthy }

// testAPIServerDown kills the API server. The gateway must keep serving. A daemon that starts during the outage must restore the last
// known good state from disk, and report that in its status and log.
func apiGone(w *world) {
	w.change()
	w.changeServed()
	l := w.load()
	w.cluster.Kill(w.t)
	w.Await(w.t, "the daemon reports the outage", unwell)
	l.awaitRequests(50)

	w.Kill()
	mark := w.mark()
	w.start()
	lastKnownGood := func(s admin.Status) bool {
		return s.LastKnownGood && !s.Source.Synced && !s.Source.Healthy && s.Counts.Hosts > 0
	}
	w.Await(w.t, "last known good is reported", lastKnownGood)
	w.told(mark, "last known good")
	w.changeServed()
	l.awaitRequests(50)

	// Simulate a reboot of the host while the API server is still down.
	w.Kill()
	l.outage(func() {
		l.kill(w.killNginx)
		w.start()
		w.listening()
	})
	w.Await(w.t, "last known good is reported", lastKnownGood)
	w.changeServed()
	l.awaitRequests(50)

	w.cluster.Resume(w.t)
	w.Await(w.t, "the daemon reads the cluster again", well)
	l.stop()
}

// testWatchHistoryLost deletes an Ingress while the daemon is disconnected, and restarts the API server to clear its event history.
// The daemon never gets an event for the deletion, so it must find out by listing all objects again.
func watchCompacted(w *world) {
	lost := ingress("lost", "lost.test", "b")
	w.cluster.Apply(w.t, lost)
	w.serves(target{"http://lost.test/", "b"})
	l := w.load()
	before := w.api.gone.Load()
	w.api.network.cut()
	w.Await(w.t, "cut off", unwell)
	w.cluster.Delete(w.t, lost)
	for n := range 20 {
		w.cluster.Apply(w.t, ingress("passing", fmt.Sprintf("passing-%d.test", n), "b"))
	}
	w.change()
	w.cluster.Restart(w.t)
	w.api.network.flow()
	w.changeServed()
	w.awaitCode("http://lost.test/", http.StatusNotFound)
	w.serves(target{"http://passing-19.test/", "b"})
	if w.api.gone.Load() == before {
		w.t.Error("the API server never said that a resourceVersion is too old: this test tests nothing")
	}
	w.cluster.Delete(w.t, ingress("passing", "passing-19.test", "b"))
	l.stop()
}

// testEtcdRestored first restarts the API server, and then restores an older backup of etcd. The gateway must return to the older state.
func apiRestarted(w *world) {
	older, younger := ingress("older", "older.test", "b"), ingress("younger", "younger.test", "b")
	w.cluster.Apply(w.t, older)
	w.serves(target{"http://older.test/", "b"})
	l := w.load()
	data := filepath.Join(filepath.Dir(w.cluster.KubeconfigPath), "etcd")
	backup := filepath.Join(w.t.TempDir(), "etcd")
	w.cluster.Stop(w.t)
	product.Must(w.t, os.CopyFS(backup, os.DirFS(data)))
	w.cluster.Resume(w.t)
	resumed := time.Now()
	w.cluster.Delete(w.t, older)
	w.cluster.Apply(w.t, younger)
	w.awaitCode("http://older.test/", http.StatusNotFound)
	w.serves(target{"http://younger.test/", "b"})
	w.t.Logf("a change is served %v after the API server came back", time.Since(resumed).Round(time.Millisecond))

	w.cluster.Stop(w.t)
	product.Must(w.t, os.RemoveAll(data))
	product.Must(w.t, os.CopyFS(data, os.DirFS(backup)))
	w.cluster.Resume(w.t)
	resumed = time.Now()
	w.serves(target{"http://older.test/", "b"})
	w.awaitCode("http://younger.test/", http.StatusNotFound)
	w.t.Logf("the older state is served %v after the API server came back", time.Since(resumed).Round(time.Millisecond))
	w.cluster.Delete(w.t, older)
	l.stop()
}

// testMassRouteLoss deletes most Ingresses while the daemon is disconnected. A faulty API server could cause the same picture, so the
// daemon's loss guard must keep serving the vanished routes until the administrator accepts the loss.
func absurdLoss(w *world) {
	const many = 60 // more than half of all routes
	all := ""
	for i := range many {
		all += "---" + ingress(fmt.Sprintf("doubtful-%d", i), fmt.Sprintf("doubtful-%d.test", i), "b")
	}
	w.cluster.Apply(w.t, all)
	w.serves(target{fmt.Sprintf("http://doubtful-%d.test/", many-1), "b"})
	l := w.load()
	w.api.network.cut()
	w.Await(w.t, "cut off", unwell)
	w.cluster.Delete(w.t, all)
	w.change()
	w.api.network.flow()
	w.Await(w.t, "the loss is held back", func(s admin.Status) bool {
		h := s.LossGuard.Held
		return h != nil && h.Before.Routes >= many && h.Now.Routes < many/2 && len(s.Degraded()) > 0
	})
	w.serves(target{"http://doubtful-0.test/", "b"})
	w.serves(target{"http://" + w.changeHost() + "/", "b"}) // new routes are served even while old routes are held
	var accepted admin.Acceptance
	if err := admin.Call(w.t.Context(), w.RuntimeDir, admin.Request{Method: http.MethodPost, Path: "/accept"}, &accepted); err != nil {
		w.t.Fatal(err)
	}
	// Held is nil if the machine is so slow that the daemon has already confirmed the loss by reading the cluster again.
	w.t.Logf("accepted the loss of %+v", accepted.Held)
	w.awaitCode("http://doubtful-0.test/", http.StatusNotFound)
	w.Await(w.t, "nothing is held any more", func(s admin.Status) bool { return s.LossGuard.Held == nil && well(s) })
	l.stop()
}

// testMassEndpointLoss removes most endpoints while the daemon is disconnected. The loss guard must keep them at first.
// It must release them by itself once a complete read over a stable connection confirms the loss.
func endpointsLost(w *world) {
	const many = 60 // more than half of all endpoints
	crowd := func(n int) string {
		peers := []string{backendB}
		for i := range n - 1 {
			peers = append(peers, fmt.Sprintf("10.244.9.%d:8080", i+1))
		}
		return product.Service{Name: "crowd"}.At(peers...) + "---" + ingress("crowd", "crowd.test", "crowd")
	}
	peers := func(want int) {
		w.t.Helper()
		product.Eventually(w.t, func() error {
			ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
			defer cancel()
			view, err := w.control.View(ctx, "default/crowd/80")
			if err == nil && len(view.Peers) != want {
				err = fmt.Errorf("the proxy has %d peers, want %d", len(view.Peers), want)
			}
			return err
		})
	}
	w.cluster.Apply(w.t, crowd(many))
	peers(many)
	l := w.load()
	w.api.network.cut()
	w.Await(w.t, "cut off", unwell)
	w.cluster.Apply(w.t, crowd(1))
	w.change()
	w.api.network.flow()
	w.Await(w.t, "the loss is held back", func(s admin.Status) bool {
		h := s.LossGuard.Held
		return h != nil && h.Before.Endpoints >= many && h.Now.Endpoints < many/2
	})
	// Check only that the change's new route is served. The route that the change deleted may be held together with the endpoints.
	w.serves(target{"http://" + w.changeHost() + "/", "b"})
	peers(many)
	// The loss guard reads the cluster again after the connection has been stable for 30 s.
	w.Await(w.t, "the lost endpoints are released", func(s admin.Status) bool { return s.LossGuard.Held == nil })
	peers(1)
	w.serves(target{"http://crowd.test/", "b"})
	w.cluster.Delete(w.t, crowd(1))
	l.stop()
}

// testWatchHangs stalls the daemon's connections without closing them. The daemon must detect that and reconnect.
func watchHangs(w *world) {
	l := w.load()
	w.api.network.hang()
	w.change()
	w.Await(w.t, "the silence is noticed", unwell)
	l.awaitRequests(50)
	w.api.network.flow()
	flows := time.Now()
	w.changeServed()
	w.t.Logf("the change is served %v after new connections work", time.Since(flows).Round(time.Millisecond))
	l.stop()
}

func tooManyRequests(w *world) {
	l := w.load()
	w.api.busy.Store(true)
	before := w.api.refused.Load()
	w.api.network.cut() // forces the daemon to request its watches again
	w.api.network.flow()
	w.Await(w.t, "the 429 responses are reported", unwell)
	w.change()
	product.Eventually(w.t, func() error {
		if n := w.api.refused.Load() - before; n < 5 {
			return fmt.Errorf("%d requests were refused", n)
		}
		return nil
	})
	w.api.busy.Store(false)
	w.changeServed()
	l.stop()
}

// testCredentialsReplaced checks that the daemon reports a rejected token, and picks up a new token without a restart.
// The token is first in a separate tokenFile, and then in the kubeconfig itself.
func credentialsReplaced(w *world) {
	l := w.load()
	pid := w.Cmd.Process.Pid
	file := filepath.Join(filepath.Dir(w.kubeconfig), "token")
	product.Replace(w.t, file, w.token("headgate"))
	mark := w.mark()
	w.replaceKubeconfig(w.api.kubeconfigWith("tokenFile: " + file))
	w.switched(mark)

	w.expireTokens()
	s := w.Await(w.t, "the rejected token is reported", unwell)
	if !strings.Contains(s.Source.Error, "401") || !strings.Contains(s.Source.Error, "renew the token") {
		w.t.Errorf("the status says %q of a token that is not accepted", s.Source.Error)
	}
	l.awaitRequests(50)
	product.Replace(w.t, file, w.token("headgate"))
	w.change()
	w.changeServed()
	w.Await(w.t, "accepted again", well)

	mark = w.mark()
	w.replaceKubeconfig(w.api.kubeconfig(w.token("headgate")))
	w.switched(mark)
	w.change()
	w.changeServed()

	// If the kubeconfig becomes invalid, the daemon must report that and keep using the previous kubeconfig.
	w.replaceKubeconfig("{")
	s = w.Await(w.t, "the broken file is reported", func(s admin.Status) bool { return strings.Contains(s.Source.Error, "kubeconfig") })
	w.change()
	w.changeServed()
	mark = w.mark()
	w.replaceKubeconfig(w.api.kubeconfig(w.token("headgate")))
	w.switched(mark)
	if s = w.Await(w.t, "the daemon is healthy", well); s.PID != pid {
		w.t.Errorf("the daemon was restarted: %d, was %d", s.PID, pid)
	}
	l.stop()
}

// awaitNewKubeconfig waits until the daemon has read the cluster with the new kubeconfig. It searches the log from logOffset on.
func (w *world) switched(mark int) {
	w.t.Helper()
	w.told(mark, "the cluster is read completely")
	w.Await(w.t, "the new kubeconfig is used", well)
}

// expireTokens invalidates all tokens of the daemon's ServiceAccount, by deleting and recreating the account.
func (w *world) expireTokens() {
	w.t.Helper()
	account := "apiVersion: v1\nkind: ServiceAccount\nmetadata: {name: headgate, namespace: headgate-system}\n"
	w.cluster.Delete(w.t, account)
	w.cluster.Apply(w.t, account)
}

// testClockSkew simulates a wrong clock with certificates that are not yet valid or have expired.
// The gateway must serve them anyway, and report a warning.
func clockSkew(w *world) {
	l := w.load()
	for _, skew := range []struct {
		notBefore time.Duration
		reason    string
	}{{time.Hour, "CertificateNotYetValid"}, {-25 * time.Hour, "CertificateExpired"}} {
		w.cluster.Apply(w.t, product.TLSSecret("tls", certificate(w.t, "tls.test", time.Now().Add(skew.notBefore))))
		w.Await(w.t, skew.reason+" is reported", func(s admin.Status) bool {
			for _, p := range s.Problems {
				if p.Reason == skew.reason && p.Warning {
					return well(s)
				}
			}
			return false
		})
		l.awaitRequests(30)
	}
	w.cluster.Apply(w.t, product.TLSSecret("tls", certificate(w.t, "tls.test", time.Now().Add(-time.Hour))))
	w.Await(w.t, "no problem is left", func(s admin.Status) bool { return well(s) && len(s.Problems) == 0 })
	l.stop()
}
