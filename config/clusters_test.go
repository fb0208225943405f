package config_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/config"
)

func loadClusters(t *testing.T, text string) (config.Config, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return config.Load(file, nil, config.SourceRequired)
}

// With several clusters, the "home" cluster provides the routes. Its kubeconfig may be set at the top level or in its entry, and Load must
// fill in the other place. By default, the home cluster gets all traffic: its share has the weight 100, and the other cluster's share is
// not in use.
func TestHomeKubeconfigMayBeSetInEitherPlace(t *testing.T) {
	const green = `{name: green, kubeconfig: /g, namespaces: ["*"]}`
	for _, text := range []string{
		"kubeconfig: /b\nclusters: [{name: blue, home: true}, " + green + "]",
		"clusters: [{name: blue, home: true, kubeconfig: /b}, " + green + "]",
	} {
		c, err := loadClusters(t, text)
		if err != nil {
			t.Fatal(err)
		}
		home, other := c.Clusters[0], c.Clusters[1]
		if c.Kubeconfig != "/b" || home.Kubeconfig != "/b" {
			t.Errorf("%s\nwant the kubeconfig /b in both places, got %q and %q", text, c.Kubeconfig, home.Kubeconfig)
		}
		if home.Share().Weight != 100 || other.Share().InUse() {
			t.Errorf("%s\nwant all traffic for the home cluster, got %v", text, c.Clusters)
		}
	}
}

func TestMistakesInClusters(t *testing.T) {
	const blue = "{name: blue, home: true}, "
	for entries, want := range map[string]string{
		"{name: green, kubeconfig: /g, namespaces: [a]}":                              "there is no primary cluster",
		"{name: blue, home: true, kubeconfig: /other}":                                "clusters[0].kubeconfig",
		"{name: blue, home: true, weight: 0}":                                         "no cluster would get traffic",
		blue + "{name: green, kubeconfig: /g}":                                        "clusters[1].namespaces",
		blue + "{name: green, namespaces: [a]}":                                       "has no kubeconfig",
		blue + "{name: ../x, kubeconfig: /g, namespaces: [a]}":                        "clusters[1].name",
		blue + "{name: blue, kubeconfig: /g, namespaces: [a]}":                        "listed twice",
		blue + "{name: green, kubeconfig: /b, namespaces: [a]}":                       "belongs to cluster blue",
		blue + "{name: green, kubeconfig: /g, home: true}":                            "is the primary cluster already",
		blue + "{name: g, kubeconfig: /g, namespaces: [a], weight: 101}":              "clusters[1].weight",
		blue + "{name: g, kubeconfig: /g, namespaces: [a], weight: 5, standby: true}": "a standby cluster cannot have a weight",
		blue + strings.Repeat("{name: g}, ", 8):                                       "at most 8",
	} {
		_, err := loadClusters(t, "kubeconfig: /b\nclusters: ["+entries+"]")
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", entries, err, want)
		}
	}
}
