//go:build integration

// This file tests single sign-on against a real OIDC provider, Zitadel's example server.

package main

import (
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
)

// A userStore holds the users of the Zitadel provider, by name.
type userStore map[string]*storage.User

func (s userStore) GetUserByID(id string) *storage.User {
	for _, u := range s {
		if u.ID == id {
			return u
		}
	}
	return nil
}

func (s userStore) GetUserByUsername(name string) *storage.User { return s[name] }

func (s userStore) ExampleClientID() string { return "service" }

// startZitadel starts an OIDC provider for the cluster at the given URL.
func startZitadel(tb testing.TB, cluster string, users userStore) (address string) {
	srv := httptest.NewUnstartedServer(nil)
	address = "http://" + srv.Listener.Addr().String()
	client := storage.WebClient("confman", "client secret", cluster+callbackPath)
	srv.Config.Handler = exampleop.SetupServer(address, storage.NewStorageWithClients(users, map[string]*storage.Client{"confman": client}),
		slog.New(slog.DiscardHandler), false)
	srv.Start()
	tb.Cleanup(srv.Close)
	return address
}

// startZitadelCluster is startSSOCluster with the provider zitadel. Only ana has a verified email.
func startZitadelCluster(tb testing.TB) (c *cluster, address string) {
	c, address, _ = startSSOCluster(tb, func(address string) map[string]any {
		zitadel := startZitadel(tb, address, userStore{
			"ana": {ID: "1", Username: "ana", Password: "secret", Email: "Ana@acme.com", EmailVerified: true},
			"bob": {ID: "2", Username: "bob", Password: "secret", Email: "bob@acme.com"},
		})
		return map[string]any{"Name": "zitadel", "Url": zitadel, "ClientId": "confman", "ClientSecret": "client secret", "Scopes": []string{storage.CustomScope}}
	})
	return c, address
}

// TestZitadelLogin requires a claim that Zitadel reports only at its userinfo endpoint.
func TestZitadelLogin(t *testing.T) {
	t.Parallel()
	c, address := startZitadelCluster(t)
	v := ssoClient{tb: t, baseURL: address}
	_, msg := v.login("zitadel", "ana")
	if !strings.Contains(msg, "no API key matches") {
		t.Errorf("got %s, want a refusal", msg)
	}

	newShell(t, adminKey, c.nodes...).wantExit(0, "", "key add clients -role admin -namespaces shop -from zitadel /custom_claim/client=confman")
	ana, msg := v.login("zitadel", "ana")
	if ana == "" {
		t.Fatal(msg)
	}
	mustContain(t, v.whoami(ana), `"actor":"ana@acme.com","role":"admin","namespaces":["shop"]`)
	_, msg = v.login("zitadel", "bob")
	if !strings.Contains(msg, "no verified email") {
		t.Errorf("got %s, want a refusal", msg)
	}
}
