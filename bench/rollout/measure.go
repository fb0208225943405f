package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/util/retry"

	"headgate/api/admin"
	"headgate/bench/cluster"
	"headgate/bench/edge"
	"headgate/bench/load"
	"headgate/bench/stage"
)

const (
	address        = "127.0.0.1:8000"
	appName        = "web"
	imagePrefix    = "bench.test/pod:v" // followed by a version number
	rolloutTimeout = 2 * time.Minute
)

type measurements struct {
	load.Segment
	rollouts int
	reloads  uint64
}

func measure(ctx context.Context, s *stage.Stage, opts options) (measurements, error) {
	self, err := os.Executable()
	if err != nil {
		return measurements{}, fmt.Errorf("find the program itself: %w", err)
	}
	// The test cluster runs pods as local processes. For each pod whose image has the prefix, it starts this very program, which then
	// acts as the backend.
	c, err := cluster.Start(ctx, s, cluster.Config{
		Binary: opts.testcluster, Flags: []string{"--pods", "--image", imagePrefix + "*=" + self},
	})
	if err != nil {
		return measurements{}, err
	}
	if err := deploy(ctx, c, opts); err != nil {
		return measurements{}, err
	}
	servesAllPods := func(status admin.Status) error {
		if status.Counts.Routes != 1 || status.Counts.Endpoints != int(opts.replicas) || len(status.Problems) > 0 {
			return fmt.Errorf("%d routes, %d peers, problems: %v", status.Counts.Routes, status.Counts.Endpoints, status.Problems)
		}
		return nil
	}
	gateway, err := edge.Start(ctx, s, edge.Config{
		Name: "edge", Binary: opts.headgate, Kubeconfig: c.Kubeconfig, HTTP: address, HTTPS: "127.0.0.1:8443", Workers: runtime.NumCPU(),
	}, servesAllPods)
	if err != nil {
		return measurements{}, err
	}
	return rollOutUnderLoad(ctx, c, gateway, opts)
}

// Pods respond with their image name.
func rollOutUnderLoad(ctx context.Context, c *cluster.Cluster, gateway *edge.Gateway, opts options) (measurements, error) {
	before, err := gateway.Status(ctx)
	if err != nil {
		return measurements{}, err
	}
	generator := load.Start(ctx, load.Config{
		Address: address, Rate: opts.rate, URL: func(int64) string { return "http://" + appName + ".test/" },
		IsSuccess: func(response load.Response) bool {
			return response.Status == 200 && strings.HasPrefix(response.Body, imagePrefix)
		},
	})
	results := measurements{}
	for results.Requests < opts.requests && err == nil {
		results.rollouts++
		imageVersion := results.rollouts + 1 // The Deployment was created with version 1.
		err = rollOut(ctx, c, opts, imageVersion)
		results.Add(generator.TakeSegment())
	}
	results.Add(generator.Stop())
	if err != nil {
		return results, err
	}
	after, err := gateway.Status(ctx)
	results.reloads = edge.Reloads(after) - edge.Reloads(before)
	return results, err
}

func deploy(ctx context.Context, c *cluster.Cluster, opts options) error {
	labels := map[string]string{"app": appName}
	service := &corev1.Service{
		Name: appName,
		Spec: corev1.ServiceSpec{
			Selector: labels, Ports: []corev1.ServicePort{{Name: "http", Port: 80, TargetPort: intstr.FromInt32(cluster.BackendPort)}},
		},
	}
	deployment := &appsv1.Deployment{
		Name: appName,
		Spec: appsv1.DeploymentSpec{
			Replicas: &opts.replicas, Selector: &metav1.LabelSelector{MatchLabels: labels},
			Template: corev1.PodTemplateSpec{
				ObjectMeta: metav1.ObjectMeta{Labels: labels},
				Spec: corev1.PodSpec{Containers: []corev1.Container{{
					Name: appName, Image: imagePrefix + "1", Ports: []corev1.ContainerPort{{ContainerPort: cluster.BackendPort}},
				}}},
			},
		},
	}
	_, errService := c.Client.CoreV1().Services(cluster.Namespace).Create(ctx, service, metav1.CreateOptions{})
	_, errDeployment := c.Client.AppsV1().Deployments(cluster.Namespace).Create(ctx, deployment, metav1.CreateOptions{})
	if err := errors.Join(errService, errDeployment, c.CreateIngress(ctx, cluster.Ingress(appName, appName, "/"))); err != nil {
		return fmt.Errorf("make the deployment: %w", err)
	}
	return awaitRollout(ctx, c, opts)
}

func rollOut(ctx context.Context, c *cluster.Cluster, opts options, version int) error {
	deployments := c.Client.AppsV1().Deployments(cluster.Namespace)
	// The Deployment controller also updates the object, so conflicts are expected.
	if err := retry.RetryOnConflict(retry.DefaultRetry, func() error {
		deployment, err := deployments.Get(ctx, appName, metav1.GetOptions{})
		if err != nil {
			return err
		}
		deployment.Spec.Template.Spec.Containers[0].Image = fmt.Sprintf("%s%d", imagePrefix, version)
		_, err = deployments.Update(ctx, deployment, metav1.UpdateOptions{})
		return err
	}); err != nil {
		return fmt.Errorf("change the deployment: %w", err)
	}
	return awaitRollout(ctx, c, opts)
}

func awaitRollout(ctx context.Context, c *cluster.Cluster, opts options) error {
	const pollInterval = 100 * time.Millisecond
	deadline := time.Now().Add(rolloutTimeout)
	for {
		d, err := c.Client.AppsV1().Deployments(cluster.Namespace).Get(ctx, appName, metav1.GetOptions{})
		if err != nil {
			return fmt.Errorf("read the deployment: %w", err)
		}
		s := d.Status
		allReplaced := s.UpdatedReplicas == opts.replicas && s.AvailableReplicas == opts.replicas && s.Replicas == opts.replicas
		if s.ObservedGeneration == d.Generation && allReplaced {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("the rollout did not end within %s: %d updated, %d available, %d in all",
				rolloutTimeout, s.UpdatedReplicas, s.AvailableReplicas, s.Replicas)
		}
		if err := stage.Wait(ctx, pollInterval); err != nil {
			return err
		}
	}
}
