// This file holds the clients of the two systems.

package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// A client sends requests to one node.
type client interface {
	isLeader() bool
	get(key string, linearizable bool) error // fails unless it receives a value
	put(ctx context.Context, key, value string) error
	putAll(values map[string]string) error

	// watch watches all keys until ctx is canceled. await returns when a key is set to the value.
	watch(ctx context.Context) (await func(value string) error, err error)
}

// A confmanClient is the base URL of a Confman node.
type confmanClient string

const namespacePath = "/api/v1/config/bench"

var (
	apiKey     = rand.Text()
	httpClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 512}}
)

func (c confmanClient) do(ctx context.Context, method, path, body string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, string(c)+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("X-API-Key", apiKey)
	resp, err := httpClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, data)
	}
	return data, err
}

func (c confmanClient) isLeader() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	status, err := c.do(ctx, "GET", "/health/ready", "")
	return err == nil && strings.Contains(string(status), `"role":"leader"`)
}

func (c confmanClient) get(key string, linearizable bool) error {
	path := namespacePath + "/" + key
	if linearizable {
		path += "?consistent"
	}
	entry, err := c.do(context.Background(), "GET", path, "")
	if err == nil && len(entry) < valueSize {
		err = fmt.Errorf("%s has no value: %s", key, entry)
	}
	return err
}

func (c confmanClient) put(ctx context.Context, key, value string) error {
	_, err := c.do(ctx, "PUT", namespacePath+"/"+key, `{"value":"`+value+`"}`)
	return err
}

func (c confmanClient) putAll(values map[string]string) error {
	body, err := json.Marshal(values)
	if err == nil {
		_, err = c.do(context.Background(), "PATCH", namespacePath, string(body))
	}
	return err
}

func (c confmanClient) watch(ctx context.Context) (func(string) error, error) {
	req, err := http.NewRequestWithContext(ctx, "GET", string(c)+"/api/v1/audit/bench", nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("X-API-Key", apiKey)
	req.Header.Set("Accept", "text/event-stream")
	resp, err := httpClient.Do(req)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { resp.Body.Close() })
	lines := bufio.NewScanner(resp.Body)
	return func(value string) error {
		for lines.Scan() {
			if strings.Contains(lines.Text(), value) {
				return nil
			}
		}
		return fmt.Errorf("the event stream ended: %s, %v", resp.Status, lines.Err())
	}, nil
}

type etcdClient struct{ *clientv3.Client }

func newEtcdClient(url string) (etcdClient, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	return etcdClient{c}, err
}

func (c etcdClient) isLeader() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	status, err := c.Status(ctx, c.Endpoints()[0])
	return err == nil && status.Leader == status.Header.MemberId
}

func (c etcdClient) get(key string, linearizable bool) error {
	var options []clientv3.OpOption
	if !linearizable {
		options = append(options, clientv3.WithSerializable())
	}
	resp, err := c.Get(context.Background(), key, options...)
	if err == nil && len(resp.Kvs) != 1 {
		err = fmt.Errorf("%s has no value", key)
	}
	return err
}

func (c etcdClient) put(ctx context.Context, key, value string) error {
	_, err := c.Put(ctx, key, value)
	return err
}

func (c etcdClient) putAll(values map[string]string) error {
	var puts []clientv3.Op
	for key, value := range values {
		puts = append(puts, clientv3.OpPut(key, value))
	}
	_, err := c.Txn(context.Background()).Then(puts...).Commit()
	return err
}

func (c etcdClient) watch(ctx context.Context) (func(string) error, error) {
	changes := c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	created := <-changes
	return func(value string) error {
		for change := range changes {
			for _, event := range change.Events {
				if string(event.Kv.Value) == value {
					return nil
				}
			}
		}
		return errors.New("the watch ended")
	}, created.Err()
}
