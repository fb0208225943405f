package main

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func readReference(t *testing.T, name string) []byte {
	t.Helper()
	text, err := os.ReadFile("../../docs/reference/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// A new command must either be timed, or be listed here because its work does not depend on the number of routes.
func TestEachCommandIsTimed(t *testing.T) {
	lines := strings.Fields(`accept bgp bootstrap crd drain gossip init join members plugin proxy rbac restore scrape-config undrain version
		vip webhook`)
	lines = append(lines, "run") // `make bench-scale` times the daemon.
	lines = append(lines, siteCommands()...)
	for _, job := range fileJobs() {
		lines = append(lines, job.line)
	}
	for _, match := range regexp.MustCompile(`(?m)^## headgate (\S+|migrate \S+)$`).FindAllSubmatch(readReference(t, "cli.md"), -1) {
		command := string(match[1])
		if !slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line+" ", command+" ") }) {
			t.Errorf("the command %q is not timed", command)
		}
	}
}

func TestEachRouteOfTheAPIIsTimed(t *testing.T) {
	// These routes depend on the number of hosts, VIPs, certificates of ACME or tokens, or are a stream.
	independent := regexp.MustCompile(`^/(accept|acme|bgp|clusters|drain|events|gossip|links|session|tokens/|undrain|vips)`)
	paths := []string{"/manifests/extra/rollback"} // through its command
	for _, request := range siteRequests() {
		path, _, _ := strings.Cut(request.Path, "?")
		paths = append(paths, path)
	}
	var reference struct {
		Paths map[string]any `json:"paths"`
	}
	if err := json.Unmarshal(readReference(t, "openapi.json"), &reference); err != nil {
		t.Fatal(err)
	}
	for route := range reference.Paths {
		pattern := regexp.MustCompile("^" + regexp.MustCompile(`\{\w+\}`).ReplaceAllString(route, ".+") + "$")
		if !independent.MatchString(route) && !slices.ContainsFunc(paths, pattern.MatchString) {
			t.Errorf("the route %s is not timed", route)
		}
	}
}
