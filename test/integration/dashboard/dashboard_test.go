// Package dashboard runs the Playwright tests of web/tests: Chromium against the real binary and nginx.
package dashboard

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"testing"

	"headgate/test/kit/labhost"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

var binary string

func TestMain(m *testing.M) { product.Main(m, &binary) }

// HEADGATE_TEST_GREP selects tests by their title, and HEADGATE_TEST_SCREENSHOTS names a folder for pictures of all pages.
func TestInChromium(t *testing.T) {
	netns.Require(t)
	product.DependOnSources(t, "web/src", "web/tests", "web/playwright.config.ts", "web/package-lock.json")
	needs.OrSkip(t, needs.File("../../../web/node_modules", "make deps"), needs.Programs("chromium"))
	cmd := exec.Command("node_modules/.bin/playwright", "test", "--project=tests", "--output", t.TempDir(),
		"--grep", cmp.Or(os.Getenv("HEADGATE_TEST_GREP"), "."))
	cmd.Dir, cmd.Env = "../../../web", append(os.Environ(), "HEADGATE_TEST_BINARY="+binary)
	// The Playwright tests of virtual IP addresses start two edge hosts. Each host gets a network namespace of its own, and Chromium gets a
	// third, because Chromium cancels its requests whenever an address changes in its namespace.
	lan := netns.NewLAN(t)
	for number := 1; number <= 2; number++ {
		host := labhost.NewEdge(t, "edge").Namespace
		lan.Join(t, host, "eth0", netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", number)))
		cmd.Env = append(cmd.Env, fmt.Sprintf("HEADGATE_TEST_NETNS%d=%s", number, namespacePath(t, host)))
	}
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := netns.New(t).Start(cmd); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
}

// namespacePath returns a path with which nsenter can enter the network namespace. It is valid until the test ends.
func namespacePath(t *testing.T, n *netns.Namespace) string {
	var file *os.File
	err := n.Do(func() (err error) {
		file, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), file.Fd())
}
