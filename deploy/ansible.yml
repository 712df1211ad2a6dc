# Runs Confman's servers on Debian or Ubuntu. The control host needs confman, openssl, and access to port 5000.
# Run: ansible-playbook -i INVENTORY deploy/ansible.yml
#
#   [confman]
#   # One line for each machine, with the address that peers and clients use. Add new ones at the end.
#   cm1 ansible_host=10.0.1.10
#   [confman:vars]
#   confman_deb=/path/to/confman_amd64.deb
#   # Gets confman.json, the CA, and the admin API key in operators.key. BACK IT UP.
#   confman_dir=/path/to/production
#
# Run it again to rebuild a machine at its address, add machines, or roll out a new package or an edit of
# confman.json. It renews the certificate in its last 90 days, or with -e renew=true. It changes a running
# node only while all are healthy. For an expired certificate, see docs/operations.md; for a lost quorum, docs/recovery.md.
- name: Set up blank machines
  hosts: confman
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars: &vars
    addresses: "{{ groups.confman | map('extract', hostvars, 'ansible_host') | list }}"
    config: "{{ lookup('file', confman_dir + '/confman.json') | string }}"
    has_join: "{{ config is search('.Join.: *true') }}"
    id_pattern: '"Id":\s*"([^"]+)",\s*"Address":\s*"{{ hostvars[inventory_hostname].ansible_host | regex_escape }}"'
    node_id: "{{ config | regex_findall(id_pattern) | first }}"
  tasks:
    - name: Run init if the certificate is missing, expires soon or lacks a node
      shell: |
        set -e; umask 077; mkdir -p {{ confman_dir | quote }}; cd {{ confman_dir | quote }}
        if ! ({% for address in addresses %}grep -qF '"{{ address }}"' confman.json && {% endfor %}
          {{ 'false' if renew | default(false) | bool else 'openssl x509 -checkend 7776000 -in api.crt' }}); then
          [ -e confman.json ] || [ ! -w /etc/confman ] || cp /usr/share/confman/confman.json . # else init configures this host
          confman init {{ addresses | map('quote') | join(' ') }} >>operators.key; echo changed
        fi
      <<: &local {delegate_to: localhost, become: false}
      run_once: true
      register: init
      changed_when: "'changed' in init.stdout_lines"
    - name: Check confman.json
      command: confman -check -config {{ confman_dir | quote }}/confman.json -node {{ node_id }}
      <<: *local
      run_once: true
      changed_when: false
    - name: Refuse a configured machine that lacks /etc/confman.node, instead of replacing its files
      shell: grep -qisE '"(Secrets?|ApiKeys)"' /etc/confman/confman.json || exec echo blank; ls /etc/confman.node
      register: machine
      changed_when: false
      check_mode: false
    - copy: {src: "{{ confman_deb }}", dest: /var/cache/confman.deb, mode: "0644"}
    - when: machine.stdout == 'blank'
      block:
        - &package {apt: {deb: /var/cache/confman.deb}} # an upgrade restarts the node
        - name: Stop the package's server, and move its data aside unless the cluster is new
          shell: |
            set -e; systemctl stop confman; cd /var/lib/confman
            {{ '[ ! -s node1/address ] || mv node1 "$(mktemp -d unused.XXX)"' if has_join else '' }}
        - copy: {content: "{{ node_id }}\n", dest: /etc/confman.node, mode: "0644"}
        - &files
          copy: {src: "{{ confman_dir }}/{{ item }}", dest: /etc/confman/, group: confman, mode: "0640"}
          loop: [api.key, api.crt, confman.json] # the machine counts as blank until it has the last
          diff: false # they hold secrets
          register: files
    - &join
      name: Once every machine has its files, keep later ones from forming another cluster
      replace: {path: "{{ confman_dir }}/confman.json", regexp: '("Cluster": \{)(\s*"Join": false,)?', replace: '\1\n    "Join": true,'}
      when: not has_join and (ansible_limit is not defined or status is defined)
      <<: *local
      run_once: true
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
      <<: *local
      register: status
      until: status.rc == 0 and node_id in (status.stdout | from_json).nodes | selectattr('voter') | map(attribute='id')
      retries: "{{ confman_retries | default(20) }}"
      changed_when: false
      check_mode: false
    - *join
    - *package
    - *files
    - {systemd: {name: confman, state: restarted}, when: files is changed}
    - *wait
