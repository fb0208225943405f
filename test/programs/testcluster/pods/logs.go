package pods

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
)

func logFileName(namespace, pod, container string) string {
	return namespace + "_" + pod + "_" + container + ".log"
}

// serveLogs implements the kubelet's endpoint for container logs, which the API server calls for `kubectl logs`. It always responds
// with the whole log file from dir. A self-signed certificate is enough, because the API server does not verify the kubelet's
// certificate.
func serveLogs(listener net.Listener, dir string) (stop func()) {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /containerLogs/{namespace}/{pod}/{container}", func(w http.ResponseWriter, r *http.Request) {
		http.ServeFileFS(w, r, os.DirFS(dir), logFileName(r.PathValue("namespace"), r.PathValue("pod"), r.PathValue("container")))
	})
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: mux}}
	server.StartTLS()
	return server.Close
}
