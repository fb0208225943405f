package doctor

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"

	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
)

// checkConfigMaps reports problems in the ingress-nginx ConfigMaps from which headgate takes settings. If nginx is installed, it also has
// nginx verify the resulting TLS settings.
func (r *checker) checkConfigMaps(ctx context.Context, objects *snapshot.Snapshot) {
	if len(r.Config.SettingsConfigMaps()) == 0 {
		return
	}
	previousArea := r.area
	defer func() { r.area = previousArea }()
	r.area = "configmap"
	// The daemon stores the last valid value of each key in a file. An error is ignored, because this user may lack access to that file.
	// Invalid keys are reported even without it.
	lastGood, _ := configmap.Load(r.Config)
	testWithNginx := func(c config.Config) error {
		if r.installedNginx == nil {
			return nil
		}
		trial := *r
		trial.Config = c
		return trial.testNginxConf(ctx, *r.installedNginx)
	}
	result := configmap.Apply(r.Config, objects, lastGood, configmap.VerifyTLS(r.Config.TLS, testWithNginx))
	if r.installedNginx != nil {
		assemble.WarnOfMissingFeatures(&result, r.installedNginx.Features)
	}
	for _, p := range result.Problems {
		report := r.fail
		if p.Warning {
			report = r.warn
		}
		report("ConfigMap %s/%s: %s", p.Object.Namespace, p.Object.Name, p.Message).fix("edit " + p.Object.String())
	}
	if name := r.Config.Compat.IngressNginx.ConfigMap; name != "" {
		r.ok("keys of ConfigMap %s in force: %d", name, len(result.Applied))
	}
	for _, class := range r.Config.IngressClasses {
		if applied, hasOwnConfigMap := result.AppliedToClass[class.Name]; hasOwnConfigMap {
			r.ok("keys of ConfigMap %s in force for class %s: %d", class.ConfigMap, class.Name, len(applied))
		}
	}
}

// Like the daemon, readConfigMaps uses a list request for each name.
func (r *checker) readConfigMaps(ctx context.Context, client kubernetes.Interface) *snapshot.Snapshot {
	s := &snapshot.Snapshot{}
	// A ConfigMap can refer to further ConfigMaps, which the second pass fetches.
	for range 2 {
		_, wanted := configmap.Inputs(r.Config, s)
		notFetchedYet := slices.DeleteFunc(wanted, func(key snapshot.Key) bool { return s.ConfigMap(key) != nil })
		for _, key := range notFetchedYet {
			list, err := client.CoreV1().ConfigMaps(key.Namespace).List(ctx, metav1.ListOptions{
				FieldSelector: fields.OneTermEqualSelector("metadata.name", key.Name).String(),
			})
			if err != nil {
				s.ConfigMaps = append(s.ConfigMaps, &snapshot.ConfigMap{Key: key, Unreadable: err.Error()})
			} else if len(list.Items) > 0 {
				s.ConfigMaps = append(s.ConfigMaps, snapshot.FromConfigMap(&list.Items[0]))
			}
		}
		slices.SortFunc(s.ConfigMaps, func(a, b *snapshot.ConfigMap) int { return a.Compare(b.Key) }) // A snapshot's lists must be sorted.
	}
	return s
}
