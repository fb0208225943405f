package config

import (
	"strings"
	"testing"
)

func TestMergeKeys(t *testing.T) {
	const clusters = "kubeconfig: /k\nclusters:\n- &blue {name: blue, home: true, namespaces: [shop]}\n- "
	text := clusters + "{<<: *blue, name: green, home: false, kubeconfig: /g}\n---\n"
	c, err := Load(writeConfigFile(t, text), nil, SourceOptional)
	if err != nil {
		t.Fatal(err)
	}
	if green := c.Clusters[1]; green.Name != "green" || green.Home || len(green.Namespaces) != 1 {
		t.Errorf("got %+v", green)
	}
	for entry, want := range map[string]string{
		"{<<: *blue, name: a, name: b}": "written twice",
		"{<<: {name: a, name: b}}":      "already set",
		"{<<: {nope: a}}":               "unknown key",
		"&self {<<: *self}":             "no complete anchor",
	} {
		if _, err := Load(writeConfigFile(t, clusters+entry), nil, SourceOptional); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", entry, err, want)
		}
	}
}

func TestAWrittenKeyBeatsAMergeKeyBelowIt(t *testing.T) {
	text := "dashboard:\n  tokens:\n" +
		"  - {name: ci, sha256: " + strings.Repeat("a", 64) + ", <<: &usual {role: admin}}\n" +
		"  - {name: grafana, role: viewer, sha256: " + strings.Repeat("b", 64) + ", <<: *usual}\n"
	c, err := Load(writeConfigFile(t, text), nil, SourceOptional)
	if err != nil {
		t.Fatal(err)
	}
	if ci, grafana := c.Dashboard.Tokens[0].Role, c.Dashboard.Tokens[1].Role; ci != "admin" || grafana != "viewer" {
		t.Errorf("the roles are %s and %s, want admin and viewer", ci, grafana)
	}
}
