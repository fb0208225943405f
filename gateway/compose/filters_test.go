package compose_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/snapshot"
)

// pairs alternates between annotation names and values.
func withAnnotations(in *snapshot.Ingress, pairs ...string) *snapshot.Ingress {
	out := *in
	out.Annotations = map[string]string{}
	maps.Copy(out.Annotations, in.Annotations)
	for i := 0; i < len(pairs); i += 2 {
		out.Annotations["nginx.ingress.kubernetes.io/"+pairs[i]] = pairs[i+1]
	}
	return &out
}

// mixedCluster returns n Ingresses with a realistic mix of annotations, and the options to build them. Each Ingress has up to three
// features, most of them with values that no other Ingress has. It also has at most one common proxy setting.
func mixedCluster(n int) (*snapshot.Snapshot, compose.Options) {
	s := snapshotWithHosts(n)
	random := rand.New(rand.NewPCG(1, 2))
	for i, in := range s.Ingresses {
		unique := strconv.Itoa(i + 1)
		service := fmt.Sprintf("http://%s.%s.svc", in.Name, in.Namespace)
		features := [][]string{
			{"enable-cors", "true", "cors-allow-origin", "https://" + unique + ".example"}, {"custom-headers", in.Name},
			{"app-root", "/" + unique}, {"permanent-redirect", "https://" + unique + ".example"}, {"from-to-www-redirect", "true"},
			{"server-alias", "alias-" + unique + ".example"}, {"proxy-cookie-path", "/ /" + unique},
			{"rewrite-target", "/" + unique, "x-forwarded-prefix", "/" + unique},
			{"default-backend", in.Name, "custom-http-errors", []string{"404", "502,503,504", "404,500,503"}[i%3]},
			{"auth-url", service + "/auth"}, {"auth-type", "basic", "auth-secret", in.Name}, {"limit-rps", unique, "limit-connections", unique},
			{"mirror-target", service + "$request_uri"}, {"allowlist-source-range", fmt.Sprintf("10.%d.%d.0/24", i/256, i%256)},
			{"affinity", "cookie"}, {"proxy-read-timeout", unique},
		}
		// The nil entries give three of seven Ingresses no proxy setting.
		proxySettings := [][]string{
			nil, nil, nil, {"proxy-body-size", strconv.Itoa(i%500) + "m"}, {"proxy-buffer-size", "64k"}, {"backend-protocol", "HTTPS"},
			{"upstream-vhost", unique + ".internal"},
		}
		pairs := proxySettings[random.IntN(len(proxySettings))]
		for range random.IntN(4) {
			pairs = append(pairs, features[random.IntN(len(features))]...)
		}
		s.Ingresses[i] = withAnnotations(in, pairs...)
		meta := snapshot.Meta{Key: in.Key}
		s.ConfigMaps = append(s.ConfigMaps, &snapshot.ConfigMap{Meta: meta, Data: map[string]string{"X-App": unique}})
		s.Secrets = append(s.Secrets, &snapshot.Secret{
			Meta: meta, Type: "Opaque", Data: snapshot.SecretData{"auth": []byte(unique + ":{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=")},
		})
	}
	options := composetest.Defaults()
	options.AllowedResponseHeaders = []string{"X-App"}
	return s, options
}

// The number of profiles must stay small even if thousands of Ingresses have different annotations.
func TestMixedAnnotationsNeedFewProfiles(t *testing.T) {
	s, options := mixedCluster(10_000)
	r := compose.New(options).Build(s, composetest.Now())
	if len(r.Problems) > 0 {
		t.Fatalf("%d problems, such as %v", len(r.Problems), r.Problems[0])
	}
	t.Logf("%d hosts, %d profiles", len(r.Model.Hosts), len(r.Model.Profiles))
	if n := len(r.Model.Profiles); n > 50 {
		t.Errorf("%d profiles, want at most 50", n)
	}
}

// BenchmarkFullWithAnnotations measures a build from scratch of 10,000 Ingresses with mixed annotations (budget: 1 s).
func BenchmarkFullWithAnnotations(b *testing.B) {
	s, options := mixedCluster(10_000)
	for b.Loop() {
		compose.New(options).Build(s, composetest.Now())
	}
}

// If RBAC forbids reading a ConfigMap, the path is served with a warning. It fails closed only if access control needs the ConfigMap.
func TestForbiddenConfigMap(t *testing.T) {
	for _, c := range []struct {
		annotations []string
		served      bool
	}{
		{annotations: []string{"custom-headers", "x"}, served: true},
		{annotations: []string{"fastcgi-params-configmap", "x", "backend-protocol", "FCGI"}, served: true},
		{annotations: []string{"auth-proxy-set-headers", "x", "auth-url", "http://192.0.2.1/"}, served: false},
	} {
		s := snapshotWithHosts(1)
		key := snapshot.Key{Namespace: s.Ingresses[0].Namespace, Name: "x"}
		s.Ingresses[0] = withAnnotations(s.Ingresses[0], c.annotations...)
		// Unreadable holds the message for the user, which the reported problem must repeat.
		s.ConfigMaps = []*snapshot.ConfigMap{{Key: key, Forbidden: true, Unreadable: "apply the roles"}}
		r := compose.New(composetest.Defaults()).Build(s, composetest.Now())
		served := r.Model.Hosts[0].Routes[0].Unavailable == ""
		if served != c.served {
			t.Errorf("%s: served is %t, want %t", c.annotations[0], served, c.served)
		}
		if !slices.Contains(r.ConfigMaps, key) {
			t.Errorf("%s: want %s among the ConfigMaps to read, got %v", c.annotations[0], key, r.ConfigMaps)
		}
		if len(r.Problems) != 1 || !strings.Contains(r.Problems[0].Message, "apply the roles") {
			t.Errorf("%s: want one problem with the advice, got %v", c.annotations[0], r.Problems)
		} else if r.Problems[0].Warning != c.served {
			t.Errorf("%s: want a warning if the path is served and an error otherwise, got %v", c.annotations[0], r.Problems)
		}
	}
}
