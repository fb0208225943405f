package kubewatch

import (
	"log/slog"

	"k8s.io/client-go/rest"
)

// ClientConfig reads the kubeconfig as a Source does, including the certificates that it names, but connects to nothing. The error says what
// to write instead.
func ClientConfig(config Config) (*rest.Config, error) {
	read, err := loadKubeconfig(config)
	if err != nil {
		return nil, err
	}
	return loadServers(config, slog.New(slog.DiscardHandler)).withAuthorities(read).config, nil
}
