// Tests that a secret stays encrypted. testdata/script/plaintext.txtar covers the plaintext that older
// releases have stored.

package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// TestSecretStaysEncrypted checks that no route stores plaintext for a variable that is a secret, even
// if the configuration file turns off the option that used to decide that.
func TestSecretStaysEncrypted(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, func(doc map[string]any) { doc["KeepSecretsEncrypted"] = false })
	_, followers := c.roles()
	n := followers[0]
	s := newShell(t, adminKey, n)
	ana := s.newAgeKey("ana")
	n.put(t, namesNamespace, "ana", ana)
	n.patch(t, "shop", `{"AGE_RECIPIENTS":"`+ana+`","PORT":"1"}`)
	n.patch(t, "shop?seal", `{"DB_PASSWORD":"one","License/Code":"two"}`)
	n.patch(t, "dev", `{"DB_PASSWORD":"plain"}`)
	before := n.lastEvent(t, "shop").Revision

	for _, line := range []string{
		"PUT /api/v1/config/shop/DB_PASSWORD?raw plain",
		"PUT /api/v1/config/shop/DB_PASSWORD?raw&dry-run plain",
		"PUT /api/v1/config/shop/DB_PASSWORD?raw&revert=1h plain",
		"PUT /api/v1/config/shop/DB_PASSWORD?raw ",
		"PUT /api/v1/config/shop/db/password?raw plain",
		"PUT /api/v1/config/shop/License__Code?raw plain",
		"PUT /api/v1/config/shop?raw DB_PASSWORD=plain",
		`PATCH /api/v1/config/shop {"PORT":"2","DB_PASSWORD":null,"db.password":"plain"}`,
		"PATCH /api/v1/config/shop?from=dev ",
		`POST /api/v1/batch/shop {"changes":{"DB_PASSWORD":{"value":"plain"}}}`,
		`PATCH /api/v1/config/shop?propose {"DB_PASSWORD":"plain"}`,
		"PUT /v1/kv/shop/DB_PASSWORD plain",
	} {
		request := strings.SplitN(line, " ", 3)
		resp := n.request(t, request[0], request[1], request[2])
		isRefused := resp.status == http.StatusConflict && strings.Contains(string(resp.body), "delete")
		isNative := strings.HasPrefix(request[1], "/api/")
		lacksCode := isNative && !strings.Contains(string(resp.body), `"code":"plaintext-refused"`)
		if !isRefused || lacksCode {
			t.Errorf("%s: got %v, want a refusal", line, resp)
		}
	}
	if last := n.lastEvent(t, "shop"); last.Revision != before {
		t.Errorf("got %+v, want no change", last)
	}

	// The CLI keeps a secret encrypted, and an earlier deletion frees its name.
	s.wantExit(0, "", "set shop DB_PASSWORD=three PORT=2", "encrypted")
	n.delete(t, "shop", "DB_PASSWORD")
	n.put(t, "shop", "DB_PASSWORD", "plain")
	s.wantExit(0, "", "secrets")

	// A temporary secret cannot replace plaintext, but a failed condition takes precedence.
	const temporary = "/api/v1/config/shop/DB_PASSWORD?raw&seal&revert=1h"
	if resp := n.request(t, "PUT", temporary, "five"); resp.status != http.StatusConflict {
		t.Errorf("a temporary secret: got %v, want 409", resp)
	}
	if resp := n.request(t, "PUT", temporary, "five", "If-None-Match", "*"); resp.status != http.StatusPreconditionFailed {
		t.Errorf("a temporary secret with a failed condition: got %v, want 412", resp)
	}

	// A revert cannot be refused, so the secret that it would shadow is.
	deletion := n.request(t, "PATCH", "/api/v1/config/shop?revert=1h", `{"DB_PASSWORD":null}`).header.Get("Confman-Revision")
	s.wantExit(1, "four", "set shop -secret db/password", "confman keep "+deletion)
	s.wantExit(0, "", "keep "+deletion)
	s.wantExit(0, "four", "set shop -secret db/password")

	// Of two concurrent writes, the plaintext either comes first or is refused. Every secret is stored.
	var wg sync.WaitGroup
	for i := range 20 {
		for _, query := range []string{"?raw&seal", "?raw"} {
			wg.Go(func() {
				resp, err := do("PUT", fmt.Sprint(n.url, "/api/v1/config/shop/RACE", i, query), adminKey, query)
				if err != nil || resp.status >= 300 && resp.status != http.StatusConflict {
					t.Errorf("RACE%d%s: got %v, %v", i, query, resp, err)
				}
			})
		}
	}
	wg.Wait()
	c.converge()
	for i := range 20 {
		if e := n.get(t, "shop", fmt.Sprint("RACE", i)); !isEncrypted(e.Value) {
			t.Errorf("got %+v, want a secret", e)
		}
	}
	for _, e := range n.auditLog(t, "shop") {
		if e.OldValue != nil && e.NewValue != nil && isEncrypted(*e.OldValue) && !isEncrypted(*e.NewValue) {
			t.Errorf("plaintext has replaced a secret in %s", e.raw)
		}
	}
}
