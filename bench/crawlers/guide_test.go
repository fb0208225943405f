package main

import (
	"os"
	"strings"
	"testing"
)

func TestTheRemediesAreThoseOfTheGuide(t *testing.T) {
	guide, err := os.ReadFile("../../docs/applications/crawlers.md")
	if err != nil {
		t.Fatal(err)
	}
	plain := strings.NewReplacer(`"`, "", "'", "", ": ", "=").Replace
	manifests := manifestsOf(&site{name: "shop"}, settings{fairQueue: true, blockNames: true, crowd: true})
	for _, setting := range []string{
		"max-requests-per-peer=2", "queue=50", "queue-timeout=5s", "fair-queue=true", "deny-user-agents=" + blockedNames, "{unknown=4}",
	} {
		if !strings.Contains(plain(string(guide)), setting) || !strings.Contains(plain(manifests), setting) {
			t.Errorf("the guide and the benchmark must both have %s", setting)
		}
	}
}
