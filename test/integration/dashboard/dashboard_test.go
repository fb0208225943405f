// Package dashboard runs the Playwright tests of web/tests: Chromium against the real binary and nginx.
package dashboard

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"

	"headgate/test/kit/labhost"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/pebble"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run, product.Headgate)) }

// playwright returns the command that runs a project of web/playwright.config.ts, or skips the test if something is missing.
func playwright(t *testing.T, project string, arguments ...string) *exec.Cmd {
	t.Helper()
	needs.OrSkip(t, needs.Root(), netns.Isolated())
	product.DependOnSources(t, "web/src", "web/tests", "web/playwright.config.ts", "web/package-lock.json")
	needs.OrSkip(t, needs.File("../../../web/node_modules", "make deps"), needs.Programs("chromium"))
	cmd := exec.Command("node_modules/.bin/playwright", "test", "--project", project, "--output", t.TempDir())
	cmd.Args = append(cmd.Args, arguments...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = "../../../web", t.Output(), t.Output()
	return cmd
}

// This is the scenario of CI's gate, so it must stay short.
func TestFirstVisitInChromium(t *testing.T) {
	product.Must(t, playwright(t, "first-visit").Run())
}

// HEADGATE_TEST_GREP selects tests by their title, and HEADGATE_TEST_SCREENSHOTS names a folder for pictures of all pages.
func TestInChromium(t *testing.T) {
	cmd := playwright(t, "tests", "--grep", cmp.Or(os.Getenv("HEADGATE_TEST_GREP"), "."))
	cmd.Env = append(os.Environ(), startCA(t)...)
	// The Playwright tests of virtual IP addresses start two edge hosts. Each host gets a network namespace of its own, away from
	// that of the test, because Chromium cancels its requests whenever an address changes in its namespace.
	lan := netns.NewLAN(t)
	for number := 1; number <= 2; number++ {
		host := labhost.NewEdge(t, "edge").Namespace
		lan.Join(t, host, "eth0", netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", number)))
		cmd.Env = append(cmd.Env, fmt.Sprintf("HEADGATE_TEST_NETNS%d=%s", number, namespacePath(t, host)))
	}
	product.Must(t, cmd.Run())
}

// startCA runs an ACME CA and its name server, and returns the variables that tell the Playwright tests where they are. The CA looks for
// relayed.example.com at 127.0.9.1, for away.example.com at 127.0.9.2, and for any other name at 127.0.0.1.
func startCA(t *testing.T) (env []string) {
	const nameServer, defaultCertificateLifetime = "127.0.0.1:8053", 0
	names := pebble.ServeNames(t, nameServer, "127.0.0.1")
	names.AddDNSARecord("relayed.example.com", []string{"127.0.9.1"})
	names.AddDNSARecord("away.example.com", []string{"127.0.9.2"})
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:14000")
	product.Must(t, err)
	pebble.DisableDelays()
	directory, rootPEM := pebble.New(nameServer, defaultCertificateLifetime).Serve(t, listener)
	return []string{
		"HEADGATE_TEST_NAME_SERVER=" + nameServer, "HEADGATE_TEST_ACME_DIRECTORY=" + directory, "HEADGATE_TEST_ACME_ROOT=" + string(rootPEM),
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
