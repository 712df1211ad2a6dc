// What a 404 means. The server's sentences are frozen, differ by route, and call an API key a key.
// The client words them itself, from what it requested and what the server confirms to be missing.

package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

const (
	listNamespacesAdvice = `run "confman ls" to list namespaces`
	listAPIKeysAdvice    = `run "confman key" to list API keys`
)

func noNamespaceError(ns string) error {
	return &apiError{status: http.StatusNotFound, message: fmt.Sprintf("namespace %s not found; %s", ns, listNamespacesAdvice)}
}

func noAPIKeyError(name string) error {
	return &apiError{status: http.StatusNotFound, message: fmt.Sprintf("API key %s not found; %s", name, listAPIKeysAdvice)}
}

// splitAPIPath splits a path such as /api/v1/config/web/db/host into config, web and db/host.
func splitAPIPath(u *url.URL) (resource, name, rest string) {
	_, path, _ := strings.Cut(u.Path, "/api/v1/")
	resource, path, _ = strings.Cut(path, "/")
	name, rest, _ = strings.Cut(path, "/")
	return resource, name, rest
}

// notFoundHint returns the next step after a 404 for a namespace or a key, or "".
func notFoundHint(u *url.URL) string {
	resource, ref, key := splitAPIPath(u)
	query := u.Query()
	switch {
	case ref == "" || query.Has("undo"):
		return ""
	case resource == "config" && (key != "" || query.Has("key")):
		return fmt.Sprintf(`; run "confman get %s" to list keys`, cmp.Or(query.Get("from"), ref))
	case resource == "config" || resource == "namespaces":
		return "; " + listNamespacesAdvice
	}
	return ""
}

// explainNotFound rewords the error that ends a command, if it is a 404 for a missing namespace or
// API key. It leaves a wrapped error alone, whose context would be lost.
func (c *apiClient) explainNotFound(ctx context.Context, err error) error {
	failed, ok := err.(*apiError)
	if !ok || failed.url == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var reworded error
	if resource, name, _ := splitAPIPath(failed.url); resource == "keys" && name != "" {
		reworded = noAPIKeyError(name)
	}
	for _, ref := range requiredNamespaces(failed.url) {
		if _, err := c.getVersion(ctx, ref, preferLinearizable); isNotFound(err) {
			reworded = noNamespaceError(ref.ns)
			break
		}
	}
	if reworded == nil {
		return err
	}
	if _, probeErr := c.whoami(ctx); probeErr != nil { // with a wrong URL, every route is missing
		return err
	}
	return reworded
}

// requiredNamespaces returns the namespaces without which a request fails. Where the history of a
// deleted namespace would do, the reference is to the past.
func requiredNamespaces(u *url.URL) (refs []reference) {
	resource, name, rest := splitAPIPath(u)
	if !slices.Contains([]string{"config", "namespaces", "audit", "redact"}, resource) {
		return nil
	}
	query := u.Query()
	usesHistory := resource == "audit" || resource == "redact" || rest == "readers" || query.Has("undo") || query.Has("diff")
	for _, text := range []string{query.Get("diff"), cmp.Or(query.Get("from"), name)} { // a copy creates its target
		if ref, err := parseReference(text); err == nil {
			if usesHistory {
				ref.when = "-0s"
			}
			refs = append(refs, ref)
		}
	}
	return refs
}
