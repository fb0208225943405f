package kubewatch

import (
	"context"
	"encoding/json"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilversion "k8s.io/apimachinery/pkg/util/version"
	"k8s.io/client-go/kubernetes"

	"headgate/gateway/snapshot"
)

// VersionRange names the minor releases of a project that headgate supports. A test compares them with docs/start/install.md.
type VersionRange struct{ Project, Oldest, Newest string }

// KubernetesVersions returns the supported releases of Kubernetes.
func KubernetesVersions() VersionRange { return VersionRange{"Kubernetes", "1.25", "1.38"} }

// GatewayAPIVersions returns the supported releases of Gateway API.
func GatewayAPIVersions() VersionRange { return VersionRange{"Gateway API", "1.0", "1.7"} }

// VersionWarning describes a version outside the supported range. The zero value means that there is nothing to warn about.
type VersionWarning struct{ Message, Fix string }

// Check returns a warning if a version such as "v1.34.1+k3s1" is outside the range. A version that cannot be parsed causes no warning.
func (r VersionRange) Check(installed string) VersionWarning {
	minor, err := utilversion.ParseMajorMinor(installed)
	switch {
	case err != nil:
	case minor.LessThan(utilversion.MustParseMajorMinor(r.Oldest)):
		return r.tooOld(installed)
	case minor.GreaterThan(utilversion.MustParseMajorMinor(r.Newest)):
		return VersionWarning{
			fmt.Sprintf("%s %s is not tested with this release, which supports %s to %s", r.Project, installed, r.Oldest, r.Newest),
			"it will probably work, so try it on a test cluster first",
		}
	}
	return VersionWarning{}
}

func (r VersionRange) tooOld(installed string) VersionWarning {
	return VersionWarning{
		fmt.Sprintf("%s %s is not supported, and may work only in part: this release supports %s to %s",
			r.Project, installed, r.Oldest, r.Newest),
		fmt.Sprintf("upgrade %s to %s or newer", r.Project, r.Oldest),
	}
}

// CheckGatewayAPI checks the installed Gateway API release, which it reads from an annotation of the GatewayClass CRD. Without
// permission to read the CRD, it can only recognize releases before 1.0, which lack the API version v1.
func CheckGatewayAPI(ctx context.Context, client kubernetes.Interface) VersionWarning {
	kind, _ := snapshot.KindNamed(gatewayClassKind)
	served := ServedVersion(ctx, client, kind)
	if served == "" {
		return VersionWarning{}
	}
	if served != kind.Version {
		return GatewayAPIVersions().tooOld("0.x")
	}
	release, _ := GatewayAPIRelease(ctx, client) // An unknown release causes no warning.
	return GatewayAPIVersions().Check(release)
}

// GatewayAPIRelease returns the release of the GatewayClass CRD, or "" if the roles do not allow reading it.
func GatewayAPIRelease(ctx context.Context, client kubernetes.Interface) (string, error) {
	ctx, cancel := context.WithTimeout(withoutFaultReporting(ctx), optionalKindTimeout)
	defer cancel()
	text, err := client.Discovery().RESTClient().Get().
		SetHeader("Accept", "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1, application/json").
		AbsPath("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "gatewayclasses."+snapshot.GatewayGroup).DoRaw(ctx)
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		return "", nil
	}
	var crd metav1.PartialObjectMetadata
	if err == nil {
		err = json.Unmarshal(text, &crd)
	}
	if err != nil {
		return "", fmt.Errorf("reading the release of Gateway API: %w", err)
	}
	return crd.Annotations[snapshot.GatewayGroup+"/bundle-version"], nil
}
