package home

import (
	"strings"
	"testing"

	"headgate/sync/config"
)

// fileWith returns a configuration in which the kubeconfig of cluster NAME is /NAME.
func fileWith(home string, names ...string) *config.Config {
	c := &config.Config{Kubeconfig: "/" + home}
	for _, name := range names {
		c.Clusters = append(c.Clusters, config.Cluster{Name: name, Kubeconfig: "/" + name, Home: name == home})
	}
	return c
}

func TestReloadKeepsTheHome(t *testing.T) {
	before := fileWith("blue", "blue", "green")
	for _, c := range []struct {
		name, chosen string
		next         *config.Config
		want         string
	}{
		{"an unchanged file after the command", "green", before, ""},
		{"the file follows the command", "green", fileWith("green", "blue", "green"), ""},
		{"only the new kubeconfig", "green", fileWith("green"), ""},
		{"the move is given up", "", fileWith("blue"), ""},
		{"another home without the command", "", fileWith("green", "blue", "green"), "cluster blue (/blue) is the home, and the file names"},
		{"a third home", "green", fileWith("red", "red", "green"), "names another one"},
		{"the home is removed", "green", fileWith("blue", "blue"), "no longer lists it"},
		{"only the old kubeconfig", "green", fileWith("blue"), "write kubeconfig: /green"},
	} {
		_, got := refusal(before, c.next, c.chosen, func(kubeconfig string) bool { return kubeconfig == homeKubeconfig(before, c.chosen) })
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: the refusal is %q, want %q", c.name, got, c.want)
		}
	}
}
