package relay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"path/filepath"
	"syscall"
	"time"

	"headgate/gateway/model"
	"headgate/internal/socket"
)

// Key identifies a stream.
type Key struct {
	Kind       string           `json:"kind"`
	Namespace  string           `json:"namespace"`
	Name       string           `json:"name"`
	Address    netip.AddrPort   `json:"address"`
	Transport  model.Transport  `json:"transport"`
	ServerName model.HostName   `json:"serverName,omitempty"`
	Listener   model.ListenerID `json:"listener,omitempty"`
}

// KeyOf returns the key under which the relay reports a stream.
func KeyOf(s *model.Stream) Key {
	return Key{s.Kind, s.Namespace, s.Name, s.Address, s.Transport, s.ServerName, s.Listener}
}

// Place says where clients find the stream.
func (k Key) Place() string {
	if k.ServerName != "" {
		return fmt.Sprintf("TLS for %s on %s", k.ServerName, k.Address)
	}
	return fmt.Sprintf("%s %s", k.Transport, k.Address)
}

// Status is what the relay serves.
type Status struct {
	PID     int    `json:"pid"`
	Version string `json:"version"`
	// Upgrades counts how often the process has replaced its binary.
	Upgrades int `json:"upgrades"`
	// TLSProcesses are the PIDs of the children that encrypt and decrypt. All but the last are left from upgrades.
	TLSProcesses []int `json:"tlsProcesses,omitempty"`
	// Table is the hash of the table in force.
	Table   string         `json:"table"`
	Streams []StreamStatus `json:"streams"`
}

// StreamStatus has the counters of one stream. A UDP session counts as a connection.
type StreamStatus struct {
	Key
	// Error says why the stream has no listener; "" if it is served.
	Error       string `json:"error,omitempty"`
	Active      int64  `json:"active"`
	Connections uint64 `json:"connections"`
	// BytesIn came from clients, BytesOut from peers.
	BytesIn  uint64 `json:"bytesIn"`
	BytesOut uint64 `json:"bytesOut"`
	// Denied connections came from outside the source ranges. Failed ones reached no peer for another reason.
	Denied  uint64 `json:"denied"`
	Failed  uint64 `json:"failed"`
	Retries uint64 `json:"retries"`
}

const (
	controlSocket = "stream.sock"
	lockFile      = "stream.lock"
	callTimeout   = 5 * time.Second
)

// Ask returns the status of the relay whose sockets are in dir.
func Ask(ctx context.Context, dir string) (Status, error) {
	return call(ctx, dir, http.MethodGet, "/v1/status", nil)
}

// Absent reports whether a call has failed because nobody listens.
func Absent(err error) bool {
	return errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED)
}

// Runs reports whether a relay holds dir, even if it does not answer.
func Runs(dir string) bool { return socket.Holder(filepath.Join(dir, lockFile)) != "" }

func call(ctx context.Context, dir, method, path string, body io.Reader) (Status, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://relay"+path, body)
	if err != nil {
		return Status{}, err
	}
	response, err := socket.Client(filepath.Join(dir, controlSocket), callTimeout).Do(request)
	if err != nil {
		return Status{}, err
	}
	defer func() { _ = response.Body.Close() }() // only read from
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(response.Body, 1024)) // the status says enough
		return Status{}, fmt.Errorf("the stream process answers %s: %q", response.Status, text)
	}
	var s Status
	err = json.NewDecoder(io.LimitReader(response.Body, 64<<20)).Decode(&s)
	return s, err
}
