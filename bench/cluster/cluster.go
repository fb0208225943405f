// Package cluster runs a real Kubernetes API server (bin/testcluster) for benchmarks, and has helpers that create objects in it.
// It does not measure anything itself.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/bench/stage"
)

const (
	// Namespace is the namespace of all objects that this package creates.
	Namespace = metav1.NamespaceDefault
	// BackendPort is the port of every endpoint.
	BackendPort = 8080
	// PathsPerIngress is the number of paths in a typical Ingress; see FivePaths.
	PathsPerIngress = 5

	maxConcurrentWrites = 8
	apiTimeout          = time.Minute
)

// Cluster is a running API server, with a client that has no rate limit.
type Cluster struct {
	URL        string
	Kubeconfig string
	Client     kubernetes.Interface
	dir        string
	process    *stage.Process
}

// Pause freezes the API server with SIGSTOP. Clients can still connect, but get no response.
func (c *Cluster) Pause() error { return c.signal(syscall.SIGSTOP) }

func (c *Cluster) Resume() error { return c.signal(syscall.SIGCONT) }

// Destroy kills the API server and removes its files, so that a new API server can be started.
func (c *Cluster) Destroy(ctx context.Context) error {
	return errors.Join(c.process.Kill(ctx, syscall.SIGKILL), os.RemoveAll(c.dir))
}

func (c *Cluster) signal(sig syscall.Signal) error {
	if err := syscall.Kill(c.process.PID(), sig); err != nil {
		return fmt.Errorf("signal the API server: %w", err)
	}
	return nil
}

// Config holds the options for Start.
type Config struct {
	// Binary is the path of bin/testcluster, and Flags holds additional arguments for it.
	Binary string
	Flags  []string
	// Priority is the API server's CPU priority. Use stage.IdlePriority if it should not disturb the measurement, as if it ran on another
	// machine. Use the default, stage.NormalPriority, if the API server is part of the measured path.
	Priority stage.Priority
}

// Start runs etcd and kube-apiserver in one process, and creates the IngressClass "headgate".
func Start(ctx context.Context, s *stage.Stage, config Config) (*Cluster, error) {
	dir, err := s.Folder("cluster")
	if err != nil {
		return nil, err
	}
	argv := append([]string{config.Binary, "--dir", dir, "--ephemeral"}, config.Flags...)
	process, err := s.StartWithPriority(ctx, config.Priority, "testcluster", nil /* no detached child processes */, argv...)
	if err != nil {
		return nil, err
	}
	c := &Cluster{dir: dir, process: process}
	// When it is up, the process prints the line "READY <URL> <path of the kubeconfig>".
	parseReadyLine := func(context.Context) error {
		afterPrefix, _ := process.FindLogLine("READY ")
		if _, err := fmt.Sscan(afterPrefix, &c.URL, &c.Kubeconfig); err != nil {
			return fmt.Errorf("it has not said READY but %q", afterPrefix)
		}
		return nil
	}
	if err := process.Await(ctx, apiTimeout, parseReadyLine); err != nil {
		return nil, err
	}
	restConfig, err := clientcmd.BuildConfigFromFlags("", c.Kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("read the kubeconfig: %w", err)
	}
	restConfig.QPS = -1 // turns off the client's rate limit
	restConfig.WarningHandler = rest.NoWarnings{}
	if c.Client, err = kubernetes.NewForConfig(restConfig); err != nil {
		return nil, fmt.Errorf("make a client: %w", err)
	}
	class := &networkingv1.IngressClass{
		Name: "headgate", Spec: networkingv1.IngressClassSpec{Controller: "headgate.io/ingress"},
	}
	if _, err := c.Client.NetworkingV1().IngressClasses().Create(ctx, class, metav1.CreateOptions{}); err != nil {
		return nil, fmt.Errorf("create the class: %w", err)
	}
	return c, nil
}

// ForEachParallel calls f for 0 to n-1 with limited concurrency, and returns the first error.
func ForEachParallel(ctx context.Context, n int, f func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxConcurrentWrites)
	for i := range n {
		if ctx.Err() != nil {
			break
		}
		g.Go(func() error { return f(ctx, i) })
	}
	return g.Wait()
}

// CreateService creates a Service and its EndpointSlice. Use addresses from EndpointIP as the endpoints, because the API server rejects
// 127.0.0.1. The benchmark's network namespace treats those addresses as local.
func (c *Cluster) CreateService(ctx context.Context, name string, endpoints ...string) error {
	service := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec:       corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Port: 80}}},
	}
	if _, err := c.Client.CoreV1().Services(Namespace).Create(ctx, service, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create service %s: %w", name, err)
	}
	slice := endpointSlice(name, endpoints...)
	if _, err := c.Client.DiscoveryV1().EndpointSlices(Namespace).Create(ctx, slice, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create the endpoints of %s: %w", name, err)
	}
	return nil
}

func (c *Cluster) SetEndpoints(ctx context.Context, service string, endpoints ...string) error {
	_, err := c.Client.DiscoveryV1().EndpointSlices(Namespace).Update(ctx, endpointSlice(service, endpoints...), metav1.UpdateOptions{})
	if err != nil {
		return fmt.Errorf("update the endpoints of %s: %w", service, err)
	}
	return nil
}

// CreateUnwatched creates a ConfigMap that no gateway watches, for WriteUnwatched.
func (c *Cluster) CreateUnwatched(ctx context.Context) error {
	if _, err := c.Client.CoreV1().ConfigMaps(Namespace).Create(ctx, unwatchedConfigMap("0"), metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create the config map that nobody watches: %w", err)
	}
	return nil
}

// WriteUnwatched stores n in the ConfigMap of CreateUnwatched. Benchmarks use it as a control: it loads the API server as much as
// SetEndpoints does, but causes no work for a gateway. Pass a new n each time, so that the write changes the object.
func (c *Cluster) WriteUnwatched(ctx context.Context, n int) error {
	if _, err := c.Client.CoreV1().ConfigMaps(Namespace).Update(ctx, unwatchedConfigMap(strconv.Itoa(n)), metav1.UpdateOptions{}); err != nil {
		return fmt.Errorf("update the config map that nobody watches: %w", err)
	}
	return nil
}

func unwatchedConfigMap(text string) *corev1.ConfigMap {
	return &corev1.ConfigMap{Name: "unwatched", Data: map[string]string{"text": text}}
}

func endpointSlice(service string, endpoints ...string) *discoveryv1.EndpointSlice {
	name := "http"
	port := int32(BackendPort)
	protocol := corev1.ProtocolTCP
	s := &discoveryv1.EndpointSlice{
		Name: service + "-1", Labels: map[string]string{discoveryv1.LabelServiceName: service},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: &name, Port: &port, Protocol: &protocol}},
	}
	for _, address := range endpoints {
		s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{Addresses: []string{address}})
	}
	return s
}

func (c *Cluster) CreateIngress(ctx context.Context, ingress *networkingv1.Ingress) error {
	if _, err := c.Client.NetworkingV1().Ingresses(Namespace).Create(ctx, ingress, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create ingress %s: %w", ingress.Name, err)
	}
	return nil
}

func (c *Cluster) DeleteIngress(ctx context.Context, name string) error {
	if err := c.Client.NetworkingV1().Ingresses(Namespace).Delete(ctx, name, metav1.DeleteOptions{}); err != nil {
		return fmt.Errorf("delete ingress %s: %w", name, err)
	}
	return nil
}

// Ingress returns an Ingress that routes the paths of the host NAME.test to one Service.
func Ingress(name, service string, paths ...string) *networkingv1.Ingress {
	class := "headgate"
	prefix := networkingv1.PathTypePrefix
	rule := &networkingv1.HTTPIngressRuleValue{}
	for _, path := range paths {
		rule.Paths = append(rule.Paths, networkingv1.HTTPIngressPath{
			Path: path, PathType: &prefix,
			Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
				Name: service, Port: networkingv1.ServiceBackendPort{Number: 80},
			}},
		})
	}
	return &networkingv1.Ingress{
		Name: name,
		Spec: networkingv1.IngressSpec{
			IngressClassName: &class,
			Rules:            []networkingv1.IngressRule{{Host: name + ".test", IngressRuleValue: networkingv1.IngressRuleValue{HTTP: rule}}},
		},
	}
}

// FivePaths returns the paths of a typical Ingress.
func FivePaths() []string { return []string{"/", "/api", "/static", "/login", "/api/v2"} }

// EndpointIP returns the n-th endpoint address, for 0 ≤ n < 50,000. The first is 10.244.0.1.
func EndpointIP(n int) string {
	const hostsPerSubnet = 250
	return fmt.Sprintf("10.244.%d.%d", n/hostsPerSubnet, n%hostsPerSubnet+1)
}

// ServeBackends starts one HTTP server for all endpoint addresses. Its response body is the address that the request was sent to.
// The server runs in g until ctx ends.
func ServeBackends(ctx context.Context, g *errgroup.Group) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+strconv.Itoa(BackendPort))
	if err != nil {
		return fmt.Errorf("listen for the backends: %w", err)
	}
	server := &http.Server{
		ReadHeaderTimeout: time.Minute,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			localAddr, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
			host, _, _ := net.SplitHostPort(localAddr.String()) // a local TCP address always has a port
			_, _ = w.Write([]byte(host))                        // only fails if the client has disconnected
		}),
	}
	g.Go(func() error {
		_ = server.Serve(l) // ends with Close
		return nil
	})
	context.AfterFunc(ctx, func() { _ = server.Close() })
	return nil
}
