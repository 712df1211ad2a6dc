// Tests of KeepSecretsEncrypted. testdata/script/plaintext.txtar covers a server without it.

package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// TestKeepSecretsEncrypted checks that no route stores plaintext for a variable that is a secret.
func TestKeepSecretsEncrypted(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, keepSecretsEncrypted(true))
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
		"PUT /v1/kv/shop/DB_PASSWORD plain",
	} {
		request := strings.SplitN(line, " ", 3)
		resp := n.request(t, request[0], request[1], request[2])
		isRefused := resp.status == http.StatusConflict && strings.Contains(string(resp.body), "KeepSecretsEncrypted")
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

	// A revert cannot be refused, so the secret that it would shadow is.
	deletion := n.request(t, "PATCH", "/api/v1/config/shop?revert=1h", `{"DB_PASSWORD":null}`).header.Get("Confman-Revision")
	s.wantExit(1, "four", "set shop -secret db/password", "confman keep "+deletion)
	s.wantExit(0, "", "keep "+deletion)
	s.wantExit(0, "four", "set shop -secret db/password")

	// Of two concurrent writes, the plaintext either comes first or is refused.
	var wg sync.WaitGroup
	for i := range 20 {
		for _, query := range []string{"?raw&seal", "?raw"} {
			wg.Go(func() { do("PUT", fmt.Sprint(n.url, "/api/v1/config/shop/RACE", i, query), adminKey, query) })
		}
	}
	wg.Wait()
	for _, e := range n.auditLog(t, "shop") {
		if e.OldValue != nil && e.NewValue != nil && isEncrypted(*e.OldValue) && !isEncrypted(*e.NewValue) {
			t.Errorf("plaintext has replaced a secret in %s", e.raw)
		}
	}
}
