# Installs, rebuilds, grows and upgrades a Confman cluster on Debian or Ubuntu, and renews its certificate.
# The inventory is in docs/install.md#install-with-ansible, and the rest in docs/reference/configuration.md#ansible.
- name: Set up the machines that are blank or down
  hosts: confman
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars: &vars
    addresses: "{{ groups.confman | map('extract', hostvars, 'ansible_host') | list }}"
    config_path: "{{ confman_dir }}/confman.json"
    comments: '(?ms)(^|\s)(//.*?$|/\*.*?\*/)'
    config: "{{ (lookup('file', config_path) if config_path is exists else '') | regex_replace(comments, '') | string }}"
    id_pattern: '"Id":\s*"([^"]+)",\s*"Address":\s*"{{ hostvars[inventory_hostname].ansible_host | regex_escape }}"'
    node_id: "{{ config | regex_findall(id_pattern) | first }}"
    node_files: [api.key, api.crt, confman.json] # a machine counts as blank until it has the last
  tasks:
    - name: Refuse a configured machine that lacks /etc/confman.node, instead of replacing its files
      shell: |
        grep -qisE '"(Secrets?|ApiKeys)"' /etc/confman/confman.json || exec echo blank
        ls /etc/confman.node >&2 && if ss -Hltn 'sport = 5000' | grep -q .; then echo up; else echo down; fi
      register: machine
      <<: &read_only {changed_when: false, check_mode: false}
    - name: Check confman_dir against the inventory
      assert:
        that:
          - confman_dir is abs
          - config_path is exists or machine.stdout == 'blank'
          - config is not search('(?i)"NodeId"|"Join"\\s*:\\s*false')
          - config | regex_findall('"Address":\\s*"(.*?)"') | difference(addresses + ['127.0.0.1']) == []
        fail_msg: See docs/reference/configuration.md#ansible for what this check requires.
    - name: Run init if the certificate is missing, expires soon or lacks a node
      shell: |
        set -e; umask 077; mkdir -p {{ confman_dir | quote }}; cd {{ confman_dir | quote }}
        if ! ({% for address in addresses %}grep -qF '"{{ address }}"' confman.json && {% endfor %}
          {{ 'false' if renew | default(false) | bool else 'openssl x509 -checkend 7776000 -in api.crt' }}); then
          [ -e confman.json ] || [ ! -w /etc/confman ] || cp /usr/share/confman/confman.json . # else init configures this host
          confman init {{ addresses | map('quote') | join(' ') }} >>operators.key; echo changed
        fi
      <<: &once_locally {delegate_to: localhost, become: false, run_once: true}
      register: init
      changed_when: "'changed' in init.stdout_lines"
    - command: confman -check -config {{ config_path | quote }} -node {{ node_id }}
      <<: [*once_locally, *read_only]
    - copy: {src: "{{ confman_deb }}", dest: /var/cache/confman.deb, mode: "0644"}
    - when: machine.stdout == 'blank'
      block:
        - name: Move aside the data of a standalone server, before the package can run one on a kept volume
          shell: cd /var/lib/confman && [ -s node1/address ] || exit 0; systemctl stop confman; mv node1 "$(mktemp -d old.XXX)"
        - &package {apt: {deb: /var/cache/confman.deb}} # an upgrade restarts the node
        - systemd: {name: confman, state: stopped}
        - copy: {content: "{{ node_id }}\n", dest: /etc/confman.node, mode: "0644"}
    - &files
      copy: {src: "{{ confman_dir }}/{{ item }}", dest: /etc/confman/, group: confman, mode: "0640"}
      loop: "{{ node_files }}"
      when: machine.stdout != 'up' or status is defined
      diff: false # they hold secrets
    - &join
      name: Once every machine has its files, keep later ones from forming another cluster
      replace: {path: "{{ config_path }}", regexp: '(?i)("Cluster"\s*:\s*\{)', replace: '\1\n    "Join": true,'}
      when: config is not search('(?i)"Join"') and (ansible_limit is not defined or status is defined)
      <<: *once_locally
      diff: false
    - systemd: {name: confman, enabled: true, state: started}

- name: Update one node at a time
  hosts: confman
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  vars: *vars
  tasks:
    - &wait
      name: Wait until all nodes are healthy, and this one votes
      command: confman status -json
      environment:
        CONFMAN_URL: https://{{ addresses | join(':5000,https://') }}:5000
        CONFMAN_CA: "{{ confman_dir }}/authority.crt"
        CONFMAN_KEY: ""
        CONFMAN_KEY_FILE: "{{ confman_dir }}/operators.key"
      <<: [*once_locally, *read_only]
      register: status
      until: status.rc == 0 and node_id in (status.stdout | from_json).nodes | selectattr('voter') | map(attribute='id')
      retries: "{{ confman_retries | default(20) }}"
    - *join
    - *package
    - *files
    - name: Restart the node if it started before its files changed, also in an interrupted run
      shell: |
        cd /etc/confman; newer=$(find {{ node_files | join(' ') }} -newer /var/lib/confman/{{ node_id }}/lock) || exit
        [ -z "$newer" ] || { systemctl restart confman && echo restarted; }
      register: restart
      changed_when: restart.stdout == 'restarted'
    - *wait
