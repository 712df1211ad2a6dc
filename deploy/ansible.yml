# Installs, rebuilds, grows and upgrades a Confman cluster on Debian or Ubuntu, and renews its certificate.
# The inventory is in docs/install.md#install-with-ansible, and the rest in docs/reference/configuration.md#ansible.
#
# The machines' files decide who has access. So the playbook replaces a file only if this confman_dir has
# recorded its checksum, and gives none to a machine whose node was removed.
- name: Check every machine, before anything changes
  hosts: confman
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars: &vars
    addresses: "{{ groups.confman | map('extract', hostvars, 'ansible_host') | list }}"
    node_files: [api.key, api.crt, confman.json] # a machine counts as blank until it has the last

    # What confman_dir has. Ansible evaluates these at each use, so they follow the changes of a run.
    config_path: "{{ confman_dir }}/confman.json"
    comments: '(?ms)(^|\s)(//.*?$|/\*.*?\*/)'
    config: "{{ (lookup('file', config_path) if config_path is exists else '') | regex_replace(comments, '') | string }}"
    has_join: "{{ config is search('(?i)\"Join\"') }}"
    checksums: | # as sha256sum prints them
      {% for name in node_files if (confman_dir ~ '/' ~ name) is exists %}
      {{ lookup('file', confman_dir ~ '/' ~ name, rstrip=false) | hash('sha256') }}  {{ name }}
      {% endfor %}

    # The current machine, which is that of the loop in a task that covers every machine.
    machine_name: "{{ each_machine | default(inventory_hostname) }}"
    machine_address: "{{ hostvars[machine_name].ansible_host }}"
    machine: "{{ machines.results | selectattr('each_machine', 'eq', machine_name) | first }}"
    machine_state: "{{ machine.stdout_lines | default([]) | first | default('unread') }}"
    machine_checksums: "{{ (machine.stdout_lines | default([]))[1:] }}"
    record_path: "{{ confman_dir }}/{{ machine_address }}.sha256"
    record: "{{ (lookup('file', record_path) if record_path is exists else '').splitlines() }}"
    id_pattern: '"Id":\s*"([^"]+)",\s*"Address":\s*"{{ machine_address | regex_escape }}"'
    node_id: "{{ config | regex_findall(id_pattern) | first }}"
    port_pattern: '"Address":\s*"{{ machine_address | regex_escape }}"[^}]*"RaftPort":\s*(\d+)'
    raft_port: "{{ config | regex_findall(port_pattern) | first | default(5001) }}"

    # The cluster at the start of the run.
    states: "{{ machines.results | selectattr('stdout', 'defined') | selectattr('stdout') | map(attribute='stdout_lines.0') | list }}"
    has_quorum: "{{ cluster.stdout | default('') != '' and (cluster.stdout | from_json).quorum }}"
    non_members: "{{ addresses | difference((cluster.stdout | from_json).nodes | map(attribute='address') | list) if has_quorum else [] }}"
    was_removed: "{{ removals.results | selectattr('item', 'eq', machine_address) | selectattr('stdout', 'eq', 'removed') | list != [] }}"
  tasks:
    - name: Read the state and the checksums of every machine, also outside --limit
      shell: |
        grep -qisE '"(Secrets?|ApiKeys)"' /etc/confman/confman.json || exec echo blank
        [ -e /etc/confman.node ] || { echo "/etc/confman.node is missing; write the node's ID there" >&2; exit 1; }
        if ss -Hltn 'sport = 5000' | grep -q .; then echo up
        elif [ "$(systemctl is-enabled confman)" = disabled ]; then echo disabled
        else echo down
        fi
        cd /etc/confman && for name in {{ node_files | join(' ') }}; do [ ! -e $name ] || sha256sum $name || exit; done
      delegate_to: "{{ each_machine }}"
      <<:
        - &every_machine {loop: "{{ groups.confman }}", loop_control: {loop_var: each_machine}, run_once: true}
        - &read_only {changed_when: false, check_mode: false}
      register: machines
      ignore_unreachable: true # the next task decides
      ignore_errors: true
    - name: Refuse a machine that could not be read, unless --limit leaves out one that is unreachable
      fail: {msg: "Cannot read {{ machine_name }}: {{ machine.stderr | default(machine.msg, true) }}"}
      vars:
        is_left_out: "{{ machine is unreachable and machine_name not in ansible_play_hosts_all }}"
        can_check_files: "{{ not has_join or states | difference(['blank']) != [] }}"
      when: machine.rc | default(1) != 0 and not (is_left_out and can_check_files)
      <<: *every_machine
    - name: Check confman_dir against the inventory
      assert:
        that:
          - confman_dir is abs
          - config_path is exists or states | difference(['blank']) == []
          - config is not search('(?i)"NodeId"|"Join"\\s*:\\s*false')
          - config | regex_findall('"Address":\\s*"(.*?)"') | difference(addresses + ['127.0.0.1']) == []
        fail_msg: See docs/reference/configuration.md#ansible for what this check requires.
      run_once: true

    - name: Find the files that match neither confman_dir nor its record
      set_fact:
        edited: "{{ edited | default({}) | combine({machine_name: unknown | map('split') | map('last') | join(', ')}) }}"
      vars: {unknown: "{{ machine_checksums | difference(record + checksums.splitlines()) }}"}
      when: unknown != []
      <<: *every_machine
    - name: Refuse to replace them, because they may be what locks a former user out
      fail:
        msg: >-
          /etc/confman was changed by hand or from another copy of confman_dir, or this copy has no record of it:
          {% for name in refused %}{{ name }} ({{ edited[name] }}){{ '.' if loop.last else ',' }} {% endfor -%}
          To keep those files, adopt the cluster from the machine that has the newest, as in docs/reference/configuration.md#ansible.
          To replace them, which can bring back an old API key, cluster secret or CA, pass -e overwrite={{ edited | join(',') }}
      vars: {refused: "{{ edited | default({}) | reject('in', (overwrite | default('')).split(',')) | list }}"}
      when: refused != []
      run_once: true

    - name: Ask the cluster for its members
      command: confman status -json
      environment: &operator
        CONFMAN_URL: https://{{ addresses | join(':5000,https://') }}:5000
        CONFMAN_CA: "{{ confman_dir }}/authority.crt"
        CONFMAN_KEY: ""
        CONFMAN_KEY_FILE: "{{ confman_dir }}/operators.key"
      <<: [&once_locally {delegate_to: localhost, become: false, run_once: true}, *read_only]
      when: "'up' in states"
      register: cluster
      failed_when: cluster.stdout == '' # an unhealthy cluster has a report too, unlike a refused API key or CA
    - name: Look up each address that is not a member in the audit log
      shell:
        executable: /bin/bash
        cmd: | # the log starts with the newest event, whose values are JSON in a string
          set -o pipefail
          events=$(confman log -json | sed -nE '/"action":"node\.(add|remove)"/p') || exit
          if grep -F '\"address\":\"{{ item }}\"' <<<"$events" | sed -n 1p | grep -q '"action":"node.remove"'; then echo removed; fi
      environment: *operator
      loop: "{{ non_members }}"
      <<: [*once_locally, *read_only]
      register: removals
    - name: Refuse a machine whose node was removed
      fail:
        msg: >-
          The node at {{ machine_address }} was removed, so delete {{ machine_name }} from the inventory and from {{ config_path }}.
          To add it again as an empty node, pass -e readmit={{ machine_address }}
      when: was_removed and machine_address not in (readmit | default('')).split(',')
      <<: *every_machine
    - name: Without a quorum, refuse a machine whose node may have been removed
      fail:
        msg: >-
          The cluster has no quorum, so the playbook cannot check whether the node at {{ machine_address }} was removed.
          {{ 'If it is still a member, run "systemctl enable confman" there. Otherwise delete it from the inventory and from confman.json.'
          if machine_state == 'disabled' else 'Take it out of the inventory until the cluster has a quorum.' }}
      when: not has_quorum and has_join and (machine_state == 'disabled' or config is not search(id_pattern))
      <<: *every_machine

- name: Set up the machines that are blank or down
  hosts: confman
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars: *vars
  tasks:
    - name: Record the files that match confman_dir, before init changes it
      copy: {content: "{{ machine_checksums | join('\n') }}\n", dest: "{{ record_path }}", mode: "0600"}
      when: machine_checksums not in [[], record] and machine_name not in edited | default({})
      <<: [&locally {delegate_to: localhost, become: false}, *every_machine]
      diff: false
    - name: Run init if the certificate is missing, expires soon or lacks a node
      shell: |
        set -e; umask 077; mkdir -p {{ confman_dir | quote }}; cd {{ confman_dir | quote }}
        stamp() { [ ! -e "$1" ] || cksum "$1"; }
        certificate=$(stamp api.crt) config=$(stamp confman.json)
        if ! ({% for address in addresses %}grep -qF '"{{ address }}"' confman.json && {% endfor %}
          {{ 'false' if renews else 'openssl x509 -checkend 7776000 -in api.crt' }}); then
          [ -e confman.json ] || [ ! -w /etc/confman ] || cp /usr/share/confman/confman.json . # else init configures this host
          confman init {{ addresses | map('quote') | join(' ') }} >>operators.key
        fi
        [ "$certificate" = "$(stamp api.crt)" ] || echo certificate
        [ "$config" = "$(stamp confman.json)" ] || echo config
      vars: &renews {renews: "{{ renew | default(false) | bool }}"}
      <<: *once_locally
      register: init
      changed_when: init.stdout_lines | intersect(['certificate', 'config']) != []
    - name: Fail if the renewal has had no effect, because init keeps a certificate of another CA
      fail:
        msg: >-
          The certificate was not renewed, because {{ confman_dir }} lacks the authority.key of its CA.
          Restore that file, or replace api.crt and api.key there and run the playbook without -e renew=true.
      vars: *renews
      when: renews and init is not skipped and 'certificate' not in init.stdout_lines
      run_once: true
    - command: confman -check -config {{ config_path | quote }} -node {{ node_id }}
      <<: [*once_locally, *read_only]
    - copy: {src: "{{ confman_deb }}", dest: /var/cache/confman.deb, mode: "0644"}
    - when: machine_state == 'blank' or was_removed
      block:
        - name: Move aside the data of a removed node, which can only join empty
          shell: |
            cd /var/lib/confman || exit 0; systemctl stop confman
            for file in */identity; do [ ! -e "$file" ] || mv "${file%/*}" "$(mktemp -d old.XXX)" || exit; done
          when: was_removed
        - name: Move aside the data of a standalone server, before the package can run one on a kept volume
          shell: cd /var/lib/confman && [ -s node1/address ] || exit 0; systemctl stop confman; mv node1 "$(mktemp -d old.XXX)"
        - &package {apt: {deb: /var/cache/confman.deb}} # an upgrade restarts the node
        - systemd: {name: confman, state: stopped}
        - copy: {content: "{{ node_id }}\n", dest: /etc/confman.node, mode: "0644"}
    - &files
      when: machine_state != 'up' or was_removed or status is defined
      diff: false # the files hold secrets
      block:
        - copy: {src: "{{ confman_dir }}/{{ item }}", dest: /etc/confman/, group: confman, mode: "0640"}
          loop: "{{ node_files }}"
        - name: Record the files that the machine has now
          copy: {content: "{{ checksums }}", dest: "{{ record_path }}", mode: "0600"}
          when: checksums.splitlines() != record
          <<: *locally
    - &join
      name: Once every machine has its files, keep later ones from forming another cluster
      replace: {path: "{{ config_path }}", regexp: '(?i)("Cluster"\s*:\s*\{)', replace: '\1\n    "Join": true,'}
      when: not has_join and (ansible_limit is not defined or status is defined)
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
    - name: Add a new node, which does not join automatically under a reused ID or with --limit
      command: confman node add {{ node_id }} {{ machine_address }}:5000:{{ raft_port }}
      environment: *operator
      <<: [*once_locally, &retry {retries: "{{ confman_retries | default(20) }}"}]
      when: machine_address in non_members
      register: added
      until: added is success
    - &wait
      name: Wait until all nodes are healthy, and this one votes
      command: confman status -json
      environment: *operator
      <<: [*once_locally, *read_only, *retry]
      register: status
      until: status.rc == 0 and node_id in (status.stdout | from_json).nodes | selectattr('voter') | map(attribute='id')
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
