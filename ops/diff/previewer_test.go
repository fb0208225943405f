package diff

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble/routing"
	"headgate/sync/source/manifests"
)

// previewLab is a daemon that follows changes, with its Previewer.
type previewLab struct {
	t         *testing.T
	config    config.Config
	options   compose.Options
	builder   *compose.Builder
	daemon    *fakeDaemon
	previewer Previewer
}

func newPreviewLab(t *testing.T) *previewLab {
	t.Helper()
	l := &previewLab{t: t, config: config.Default()}
	l.config.StateDir, l.config.RuntimeDir = t.TempDir(), "/run/headgate"
	l.options = routing.BuildOptions(l.config)
	l.options.ProfileName = nginxconf.ProfileName
	l.builder = compose.New(l.options)
	l.serve(shopManifests)
	return l
}

func (l *previewLab) read(text string) *snapshot.Snapshot {
	s, err := manifests.Read(manifests.Config{Folders: []string{writeManifests(l.t, text)}}, now)
	if err != nil {
		l.t.Fatal(err)
	}
	return s
}

func (l *previewLab) serve(text string) {
	l.daemon = serving(l.t, l.config, l.options, l.builder, l.read(text))
}

func (l *previewLab) preview(p *Previewer, objects *snapshot.Snapshot) string {
	report, _, err := p.compare(l.t.Context(), l.daemon.state, objects, l.daemon, now)
	if err != nil {
		l.t.Error(err)
	}
	return formatReport(report) + strings.Join(report.Notes, "\n")
}

func TestConcurrentPreviewsEqualSingleOnes(t *testing.T) {
	l := newPreviewLab(t)
	want := map[*snapshot.Snapshot]string{}
	for _, text := range []string{shopManifests, editShop("shop.test", "other.test"), shopWithIngressAnnotation(`proxy-read-timeout: "7"`)} {
		objects := l.read(text)
		want[objects] = l.preview(new(Previewer), objects)
	}
	var users sync.WaitGroup
	for objects, report := range want {
		users.Go(func() {
			for range 10 {
				if got := l.preview(&l.previewer, objects); got != report {
					t.Errorf("a concurrent preview is:\n%s\nwant:\n%s", got, report)
				}
			}
		})
	}
	users.Wait()
}

// Each version is served in turn, and all are previewed beside it, so that the builder always remembers versions that were never applied.
func TestEarlierPreviewsDoNotChangeAReport(t *testing.T) {
	versions := []string{
		shopManifests, editShop("shop.test", "other.test"), editShop("192.0.2.10", "192.0.2.11"), editShop("path: /,", "path: no-slash,"),
		shopWithIngressAnnotation(`proxy-read-timeout: "7"`),
		shopWithIngressAnnotation(`proxy-read-timeout: soon`),
		shopWithIngressAnnotation(`whitelist-source-range: nonsense`),
		editShop("name: web, namespace: shop, annotations", "name: renamed, namespace: shop, annotations"), editShop("shop.test", "not_a_host!"),
	}
	l := newPreviewLab(t)
	for i, served := range versions {
		l.serve(served)
		for j, proposed := range versions {
			objects := l.read(proposed)
			if got, want := l.preview(&l.previewer, objects), l.preview(&Previewer{}, objects); got != want {
				t.Errorf("version %d beside version %d:\n%s\nA new Previewer reports:\n%s", j, i, got, want)
			}
		}
	}
}

func TestAPreviewerKeepsItsBuilderUntilAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newPreviewLab(t)
		edited := editShop("shop.test", "other.test")
		if report := l.preview(&l.previewer, l.read(edited)); !strings.Contains(report, "other.test") {
			t.Errorf("the report lacks the new hostname:\n%s", report)
		}
		first := l.previewer.idle
		l.serve(edited)
		time.Sleep(workspaceLifetime - time.Second) // on the fake clock
		l.preview(&l.previewer, l.read(shopManifests))
		time.Sleep(workspaceLifetime - time.Second) // on the fake clock
		kept := l.previewer.take()
		if kept == nil || kept != first {
			t.Fatal("the second preview has built everything again")
		}
		l.previewer.keep(kept)
		time.Sleep(workspaceLifetime + time.Second) // on the fake clock
		if l.previewer.take() != nil {
			t.Error("the builder is still in memory after a pause")
		}
	})
}

func TestAnAssumedRegexVerdictIsNotRemembered(t *testing.T) {
	l := newPreviewLab(t)
	withRegex := strings.Replace(shopWithIngressAnnotation(`use-regex: "true"`),
		"path: /, pathType: Prefix", "path: /a.*, pathType: ImplementationSpecific", 1)
	l.daemon.checkRegexesErr = errors.New("nginx is down")
	for range 2 {
		if report := l.preview(&l.previewer, l.read(withRegex)); !strings.Contains(report, "assumed to be valid") {
			t.Errorf("the report lacks its note:\n%s", report)
		}
	}
}
