package luastate

import (
	"net/netip"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

const fieldClasses = "classes"

// encodeClasses writes the Ingress classes that have their own IP addresses into the JSON object that tells the proxy about its ports:
//
//	"classes": [{"name": "internal", "addresses": ["192.0.2.21"], "defaultCertificate": "shop/tls"}]
func encodeClasses(j *jsonWriter, classes model.Classes) {
	if len(classes) == 0 {
		return
	}
	j.field(fieldClasses).array(len(classes), func(i int) {
		class := classes[i]
		j.object(func() {
			j.field(fieldName).text(string(class.Name))
			j.field(fieldAddresses).array(len(class.Addresses), func(k int) { j.text(class.Addresses[k].String()) })
			if class.DefaultCertificate != "" {
				j.field(fieldDefaultCertificate).text(string(class.DefaultCertificate))
			}
		})
	})
}

// readClasses decodes the JSON that encodeClasses writes. The type fields is a JSON object whose values are still encoded.
// read[T] decodes one of the values, and returns the zero value if it is missing.
func readClasses(ports fields) model.Classes {
	var classes model.Classes
	for _, f := range read[[]fields](ports, fieldClasses) {
		classes = append(classes, model.Class{
			Name:               read[model.ClassName](f, fieldName),
			Addresses:          read[[]netip.Addr](f, fieldAddresses),
			DefaultCertificate: read[model.CertificateID](f, fieldDefaultCertificate),
		})
	}
	return classes
}

// describeClasses appends a human-readable description of the classes to settings. Settings.Add takes a name, a value and a default value.
func describeClasses(settings filter.Settings, ports fields) filter.Settings {
	for _, f := range read[[]fields](ports, fieldClasses) {
		nameSuffix := " of class " + read[string](f, fieldName)
		addresses := strings.Join(read[[]string](f, fieldAddresses), ", ")
		settings = settings.Add("addresses"+nameSuffix, addresses, "")
		settings = settings.Add("defaultCertificate"+nameSuffix, read[string](f, fieldDefaultCertificate), "")
	}
	return settings
}
