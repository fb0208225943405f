package externalname

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// For any file content, readResolvConf must either return an error or a usable configuration. A usable configuration has a list of valid
// DNS servers, 1 to 5 attempts, and a timeout of 1 to 30 seconds.
func FuzzResolvConf(f *testing.F) {
	for _, text := range []string{
		"nameserver 10.0.0.53\noptions timeout:3 attempts:4\n", "nameserver fe80::1%eth0\nnameserver not-an-address\n",
		"options timeout:-1 attempts:99999999999999999999 ndots:x\n", "", "nameserver\n\x00", "search " + "a.b.c. d",
	} {
		f.Add([]byte(text))
	}
	path := filepath.Join(f.TempDir(), "resolv.conf")
	f.Fuzz(func(t *testing.T, text []byte) {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := readResolvConf(path)
		if err != nil {
			return
		}
		if len(got.list) == 0 {
			t.Error("got neither a server nor an error")
		}
		if got.attempts < 1 || got.attempts > 5 {
			t.Errorf("%d attempts, want 1 to 5", got.attempts)
		}
		if got.timeout < time.Second || got.timeout > 30*time.Second {
			t.Errorf("timeout %s, want 1s to 30s", got.timeout)
		}
		for _, server := range got.list {
			if !server.IsValid() || server.Port() == 0 {
				t.Errorf("server %v", server)
			}
		}
	})
}
