package kong

import (
	"cmp"
	"crypto/sha1"
	"encoding/base64"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// This file converts Kong's consumers and the plugins key-auth, basic-auth, acl and ip-restriction into an EdgePolicy.

type consumer struct {
	*framework.Object
	// name is the consumer's username, which also names the consumer's entry in a generated Secret. If the username is missing, repeated or
	// not valid for such an entry, name is "NAMESPACE_NAME" instead.
	name    string
	apiKeys []framework.Value
	groups  []string
	signers []signer // JWT credentials
	// unusableJWTs names the Secrets of the JWT credentials that headgate cannot use.
	unusableJWTs     []string
	htpasswdLines    []framework.Value // the basic-auth credentials
	loginNameDiffers bool              // the user name of a basic-auth credential differs from the consumer's name
}

// usernameHeader is the request header in which Kong tells the backend the consumer's name.
const usernameHeader = "X-Consumer-Username"

var validEntryName = lazyregexp.New(`^\w[-.\w]{0,200}$`)

// A Kong installation ignores the consumers of other classes.
func (c *converter) consumersOf(class string) []*consumer {
	if all, known := c.consumers[class]; known {
		return all
	}
	var all []*consumer
	for _, object := range c.Objects(kindConsumer) {
		if framework.ClassOf(object) != class {
			continue
		}
		user := &consumer{Object: object, name: object.Key("username").Text()}
		if id := object.Key("custom_id"); id.Exists() {
			id.Differs("pods do not get X-Consumer-Custom-ID")
		}
		isNameTaken := slices.ContainsFunc(all, func(other *consumer) bool { return other.name == user.name })
		if !validEntryName.MatchString(user.name) || isNameTaken {
			user.name = object.Namespace + "_" + object.Name
			object.Key("username").Differs(
				"this username is missing, is not unique, or is not a valid key of a Secret, so the consumer is named %s", user.name)
		}
		for _, field := range object.Key("credentials").Items() {
			// If a credential cannot be read, it might be an acl entry that puts the consumer into a denied group. So drop all of the consumer's
			// credentials, which keeps it from logging in.
			if !c.readCredential(user, field) {
				field.Differs(
					"this Secret is not in the input, or lacks its type or a usable value, so the consumer is left out; add it, or read the cluster")
				object.Key("credentials").MarkConverted() // The report need not list the remaining credentials.
				user.apiKeys = nil
				user.htpasswdLines = nil
				user.signers = nil
				break
			}
		}
		all = append(all, user)
	}
	c.consumers[class] = all
	return all
}

// The credential's type decides, not its fields: a JWT credential also has a field "key", but that is public and must not become an API
// key.
func (c *converter) readCredential(user *consumer, field framework.Field) bool {
	secret := field.Text()
	data, secretExists := c.SecretData(user.Namespace, secret)
	// The type is in a label of the Secret, or in the older entry kongCredType.
	switch kind := cmp.Or(c.SecretLabel(user.Namespace, secret, annotationPrefix+"credential"), data["kongCredType"]); kind {
	case keyAuth:
		user.apiKeys = append(user.apiKeys, framework.Value{Namespace: user.Namespace, Secret: secret, Key: "key"})
		isOneLine := data["key"] != "" && !strings.ContainsAny(data["key"], "\r\n")
		expires := data["ttl"] != ""
		return isOneLine && !expires
	case basicAuth:
		// Use the unsalted htpasswd format {SHA}, because a random salt would change the output with each run.
		sum := sha1.Sum([]byte(data["password"]))
		htpasswdLine := data["username"] + ":{SHA}" + base64.StdEncoding.EncodeToString(sum[:])
		user.htpasswdLines = append(user.htpasswdLines, framework.Value{Hidden: htpasswdLine})
		user.loginNameDiffers = user.loginNameDiffers || data["username"] != user.name
		fitsHtpasswd := data["username"] != "" && !strings.ContainsAny(data["username"], ":\r\n")
		return fitsHtpasswd && data["password"] != ""
	case jwt:
		if s, usable := readSigner(data, framework.Value{Namespace: user.Namespace, Secret: secret}); usable {
			user.signers = append(user.signers, s)
		} else {
			user.unusableJWTs = append(user.unusableJWTs, secret)
		}
		// Unlike an unreadable credential, this one is known not to be an acl entry. So the consumer keeps its other credentials.
		return true
	case acl:
		user.groups = append(user.groups, data["group"])
		return data["group"] != ""
	default:
		return secretExists && kind != "" // a credential of any other type can be ignored, provided that its Secret exists and states the type
	}
}

func (r *rule) aclAllows(user *consumer) bool {
	if r.plugins[acl] == nil {
		return true
	}
	config := r.plugins[acl].Key("config")
	isMemberOf := func(group string) bool { return slices.Contains(user.groups, group) }
	allow := config.Key("allow").Texts()
	deny := config.Key("deny").Texts()
	if slices.ContainsFunc(deny, isMemberOf) {
		return false
	}
	hasOnlyDenyList := allow == nil && deny != nil
	return hasOnlyDenyList || slices.ContainsFunc(allow, isMemberOf)
}

// convertACL only validates the acl plugin. The access list itself is applied by convertKeyAuth, convertBasicAuth and convertJWT.
func (r *rule) convertACL(config framework.Field) {
	// Mark both lists as converted, even if there is no consumer for which aclAllows would read them.
	config.Key("allow").AcceptTexts()
	config.Key("deny").AcceptTexts()
	if hide := config.Key("hide_groups_header"); !hide.Bool() {
		hide.Differs("pods do not get X-Consumer-Groups")
	}
	if r.authPluginCount() == 0 {
		r.failClosed(r.reportField, "its acl plugin needs an authenticated consumer, and only key-auth, basic-auth and jwt are converted")
	}
}

func (r *rule) authPluginCount() int {
	count := 0
	for _, kind := range []string{keyAuth, basicAuth, jwt} {
		if r.plugins[kind] != nil {
			count++
		}
	}
	return count
}

// consumersWith also converts the plugins that are attached to the consumers.
func (r *rule) consumersWith(hasCredential func(*consumer) bool) (all []*consumer) {
	if r.class == "" { // it is unknown which Kong installation serves the route
		r.failClosed(r.reportField,
			"each of the classes %s has its own consumers, and this route has no class; convert one installation at a time",
			strings.Join(r.classes, ", "))
		return nil
	}
	for _, user := range r.consumersOf(r.class) {
		r.From = append(r.From, user.Field)
		user.Annotation(annotationPrefix + "plugins").MarkConverted() // If the consumer cannot log in here, its plugins do not matter.
		if hasCredential(user) {
			r.applyConsumerPlugins(user)
			all = append(all, user)
		}
		if r.plugins[jwt] != nil && len(user.unusableJWTs) > 0 {
			r.reportField.Differs("the jwt credential %s of %s is left out; it needs a key, and either a public key or a secret of 32 bytes or more",
				user.unusableJWTs[0], user)
		}
	}
	return all
}

// With run_on_preflight: false, Kong lets CORS preflight requests skip authentication. With the cors plugin, no warning is needed, because
// headgate's CORS filter responds to preflights before any authentication.
func (r *rule) reportPreflightDifference(config framework.Field) {
	field := config.Key("run_on_preflight")
	kongSkipsPreflights := field.Exists() && !field.Bool()
	if kongSkipsPreflights && r.plugins["cors"] == nil {
		field.Differs("headgate also requires credentials for OPTIONS requests; to exempt them, set except in the EdgePolicy")
	}
}

func reportRealm(config framework.Field) {
	if realm := config.Key("realm"); realm.Text() != "" {
		realm.Differs("the header WWW-Authenticate does not name this realm")
	}
}

// The generated Secret has the keys of all consumers, and an `allow` block applies the acl.
func (r *rule) convertKeyAuth(config framework.Field) {
	keysByConsumer := map[string][]framework.Value{}
	allowedNames := []string{}
	for _, user := range r.consumersWith(func(user *consumer) bool { return len(user.apiKeys) > 0 }) {
		keysByConsumer[user.name] = user.apiKeys
		if r.aclAllows(user) {
			allowedNames = append(allowedNames, user.name)
		}
	}
	if field := config.Key("key_in_header"); field.Exists() && !field.Bool() {
		field.FailClosed("headgate reads API keys from headers only")
	}
	if field := config.Key("key_in_query"); !field.Exists() || field.Bool() {
		field.Differs("a key in the query is not read, so such requests get 401")
	}
	if field := config.Key("key_in_body"); field.Bool() {
		field.Differs("a key in the body is not read, so such requests get 401")
	}
	if field := config.Key("hide_credentials"); !field.Bool() {
		field.Differs("headgate does not pass the API key on to the pods")
	}
	reportRealm(config)
	r.reportPreflightDifference(config)
	headers := config.Key("key_names").Texts()
	if headers == nil {
		headers = []string{"apikey"}
	}
	if !r.prepareAuthentication(len(allowedNames)) {
		return
	}
	secret := r.RequestSecret(config, r.namespaceForCredentials(), r.class+"-keys", keysByConsumer)
	methods := []framework.Map{}
	for _, header := range headers {
		methods = append(methods, framework.Map{"apiKey": framework.Map{"secret": secret, "from": header}})
		if strings.EqualFold(header, "Authorization") {
			config.Key("key_names").Differs("in the Authorization header, clients must send the key as 'Bearer KEY'")
		}
	}
	r.spec["authenticate"] = methods
	r.spec["forward"] = framework.Map{usernameHeader: "sub"} // the claim sub holds the consumer's name
	if r.plugins[acl] != nil {
		r.spec["allow"] = []framework.Map{{"claims": framework.Map{"sub": allowedNames}}}
	}
}

// A generated Secret combines the credentials of consumers from all namespaces, so it goes into the namespace of the main Gateway.
func (r *rule) namespaceForCredentials() string {
	const mainGateway = ""
	return r.Gateway(mainGateway).Namespace
}

// Unlike convertKeyAuth, convertBasicAuth applies the acl by leaving the other users out of the generated Secret. An `allow` block would
// have to list the user names, and those come from Secrets, so they must not appear in an EdgePolicy.
func (r *rule) convertBasicAuth(config framework.Field) {
	var logins []framework.Value
	anyLoginNameDiffers := false
	secretName := r.class + "-users"
	for _, user := range r.consumersWith(func(user *consumer) bool { return len(user.htpasswdLines) > 0 }) {
		if r.aclAllows(user) {
			logins = append(logins, user.htpasswdLines...)
			anyLoginNameDiffers = anyLoginNameDiffers || user.loginNameDiffers
		}
	}
	basic := framework.Map{"realm": cmp.Or(config.Key("realm").Text(), "service")} // "service" is Kong's default
	if !config.Key("hide_credentials").Bool() {
		basic["forwardPassword"] = true
	}
	if !r.prepareAuthentication(len(logins)) {
		return
	}
	if aclPlugin := r.plugins[acl]; aclPlugin != nil {
		secretName += "-" + aclPlugin.Name // Each acl selects other users, and so needs its own Secret.
		aclPlugin.Key("plugin").Differs("with basic-auth, users of other groups get 401 instead of 403")
	}
	basic["secret"] = r.RequestSecret(config, r.namespaceForCredentials(), secretName, map[string][]framework.Value{"auth": logins})
	r.spec["authenticate"] = []framework.Map{{"basic": basic}}
	// The claim sub holds the user name of the login. If the consumer alice logs in as "a.smith", sub cannot serve as the consumer's name.
	if anyLoginNameDiffers {
		r.dropUsernameHeader(config)
	} else {
		r.spec["forward"] = framework.Map{usernameHeader: "sub"}
	}
}

func (r *rule) dropUsernameHeader(config framework.Field) {
	config.Object().Key("plugin").Differs(
		"some credentials are named differently from their consumers, so pods get no %s header, "+
			"and a consumer's own rate limit does not apply to those credentials", usernameHeader)
	framework.SetHeader(r.RequestHeaders(), usernameHeader, "")
}

func (r *rule) consumerClaim() string {
	if r.plugins[jwt] != nil {
		return "iss"
	}
	return "sub"
}

// Kong's identity headers are removed from requests, because backends trust them.
func (r *rule) prepareAuthentication(allowedCount int) bool {
	if r.class == "" { // The Kong installation is unknown, so consumersWith has already made the rule fail closed.
		return false
	}
	if r.authPluginCount() > 1 {
		r.failClosed(r.reportField, "it combines several of key-auth, basic-auth and jwt; write an EdgePolicy with authenticate instead")
		return false
	}
	if allowedCount == 0 {
		r.failClosed(r.reportField,
			"the input has no KongConsumer of the class %s that this route admits; add the consumers with their Secrets, or read the cluster",
			r.class)
		return false
	}
	r.removeIdentityHeaders()
	r.reportField.Differs("headgate does not send the header X-Consumer-ID to the pods")
	return true
}

// removeIdentityHeaders removes the request headers that Kong would overwrite, so that clients cannot forge them.
func (r *rule) removeIdentityHeaders() {
	for _, name := range []string{
		"X-Consumer-ID", "X-Consumer-Custom-ID", "X-Consumer-Groups", "X-Credential-Identifier", "X-Anonymous-Consumer", "X-Authenticated-Groups",
	} {
		isSetByPolicy := name == "X-Credential-Identifier" && r.plugins[jwt] != nil // convertJWT sets it to the token's issuer
		if !isSetByPolicy {
			framework.SetHeader(r.RequestHeaders(), name, "")
		}
	}
}

// A plugin that is attached to a consumer normally applies on all routes. But if it is also attached to some routes or Services, Kong
// applies it only there.
func (r *rule) applyConsumerPlugins(user *consumer) {
	field := user.Annotation(annotationPrefix + "plugins")
	isOnlyForOtherRoutes := func(candidate *framework.Object) bool {
		isAttachedToAnyRoute := slices.Contains(r.referencedPluginsByClass[r.class], candidate)
		isAttachedToThisRoute := slices.Contains(r.referencedPlugins, candidate)
		return isAttachedToAnyRoute && !isAttachedToThisRoute
	}
	for _, plugin := range r.pluginsOf(user.Object) {
		switch {
		case plugin == nil:
			field.FailClosed(missingPluginMessage)
		case plugin.Key("disabled").Bool():
			plugin.Note("this plugin is disabled, so it is left out")
		case isOnlyForOtherRoutes(plugin):
			continue
		case plugin.Key("plugin").Text() == rateLimiting:
			r.From = append(r.From, plugin.Field)
			r.addLimits(plugin.Key("config"), framework.Map{"claims": framework.Map{r.consumerClaim(): []string{user.name}}})
			reportUnreadConfig(plugin)
			if r.plugins[rateLimiting] != nil {
				field.Differs("a route's rate limit applies in addition to this one, instead of being replaced by it")
			}
		case isHarmless(plugin.Key("plugin").Text()):
			field.Differs("%s is not converted, because it applies to a single consumer", plugin)
		default:
			r.failClosed(r.reportField, "%s of %s may restrict access, but is not converted, because it applies to a single consumer", plugin, user)
		}
	}
}

func (r *rule) convertIPRestriction(config framework.Field) {
	clients := framework.Map{}
	for _, key := range []string{"allow", "deny"} {
		if addresses := config.Key(key).Texts(); addresses != nil {
			clients[key] = addresses
		}
	}
	for _, key := range []string{"status", "message"} {
		if field := config.Key(key); field.Exists() {
			field.Differs("refused clients get 403 with headgate's page")
		}
	}
	if r.lacksClientIP {
		config.FailClosed(
			"headgate would check the address of the proxy in front of it instead of the client IP; list that proxy's networks in trusted_ips")
	}
	if len(clients) == 0 {
		config.FailClosed("it has neither allow nor deny; write one")
		return
	}
	r.spec["clients"] = clients
}
