// This file holds the HTTP request of "confman run -probe URL". It shares nothing with the API
// client, so it cannot carry a credential of Confman.

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// isProbeURL reports whether the value of -probe is a URL, as opposed to a shell command.
func isProbeURL(target string) bool {
	target = strings.ToLower(target)
	return strings.HasPrefix(target, "http://") || strings.HasPrefix(target, "https://")
}

// checkProbeURL returns an error if a URL can never be probed.
func checkProbeURL(target string) error {
	u, err := url.Parse(target)
	hasHost := err == nil && u.Hostname() != ""
	if !hasHost || strings.HasSuffix(u.Host, ":") {
		return errors.New("expected a URL such as http://127.0.0.1:8080/health; is a shell variable unset?")
	}
	if port, err := strconv.ParseUint(cmp.Or(u.Port(), "80"), 10, 16); err != nil || port == 0 {
		return errors.New("the port must be 1 to 65535")
	}
	if strings.Contains(target, " ") {
		return errors.New("a URL cannot contain spaces, and is not run in a shell")
	}
	return nil
}

// probeClient uses no proxy and follows no redirect. It connects for each request, because an open
// connection may lead to a worker that still has the old settings.
var probeClient = &http.Client{
	Transport:     &http.Transport{DisableKeepAlives: true},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// A curableError is a failed probe that a healthy server may cause, and that curl can get past.
type curableError struct {
	error
	condition string // under which curlFlags help
	curlFlags string
}

// advice returns how to probe a URL with curl instead. It quotes the URL, so it is only for the
// local log. Without --max-redirs, curl would take a redirect for a success.
func (e curableError) advice(target string) string {
	u, _ := url.Parse(target) // checkProbeURL has accepted it
	return fmt.Sprintf(`if %s, probe it with a command: -probe 'curl -fsL --max-redirs 0 %s "%s"'`, e.condition, e.curlFlags, u.Redacted())
}

// probeURL returns nil if a URL responds with 2xx. The error quotes neither the URL nor the
// response, because every reader of the namespace sees it.
func probeURL(ctx context.Context, target string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return errors.New("invalid URL")
	}
	resp, err := probeClient.Do(req)
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return op.Err
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return curableError{errors.New("cannot verify the certificate"), "the certificate is self-signed or for another name", "-k"}
	}
	if err != nil {
		return errors.New("no valid HTTP response")
	}
	resp.Body.Close()
	err = fmt.Errorf("HTTP status %d", resp.StatusCode)
	const proxyHeaders = `-H "Host: PUBLIC-NAME" -H "X-Forwarded-Proto: https"`
	switch status := resp.StatusCode; {
	case status/100 == 2:
		return nil
	case status/100 == 3:
		return curableError{err, "the application redirects to HTTPS", proxyHeaders}
	case status == http.StatusBadRequest, status == http.StatusForbidden, status == http.StatusMisdirectedRequest:
		return curableError{err, "the application accepts only its public host name", proxyHeaders}
	}
	return err
}
