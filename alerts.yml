# Prometheus alert rules for Holdfast. Each node also evaluates this file on its own metrics for the console, so
# expressions must stay within the PromQL subset of node/runtime/observe/promql.py (except AllNodesDown and
# ActionRequired). A firing rule is on the list of problems in `holdfast status`, with the remediation given here.
#
# The comment above each rule names a fault that triggers it. Each rule has a runbook in docs/ALERTS.md, and a firing
# and a non-firing case in monitoring/alerts_test.yml.
#
# The rules expect a scrape at least every 15 s. An open circuit breaker is briefly half-open while it probes its peer,
# so rules use its highest state of the last minute.
groups:
  - name: holdfast-specification
    rules:
      # Fault: two of four nodes lose power while a script keeps changing users on the others.
      - alert: IAMLockTimeoutHigh
        expr: sum by (job) (rate(rustfs_config_lock_timeouts_total{operation="iam"}[5m])) > 0.1
        for: 2m
        labels: {severity: critical, component: identity}
        annotations:
          summary: IAM changes are timing out on their lock
          description: >-
            {{ $value | humanize }} identity locks per second failed after all retries (threshold 0.1). Users, keys and
            policies cannot be changed; authentication and authorization continue from memory.
          remediation: Restore nodes until more than half are online, then repeat the changes.
          runbook: docs/ALERTS.md#iamlocktimeouthigh

      # Fault: two of four nodes lose power.
      - alert: MultipleNodesUnreachable
        expr: >-
          count by (instance) (
          max by (instance, peer) (max_over_time(holdfast_breaker_state[1m])) == 2
          ) > 1
        for: 1m
        labels: {severity: critical, component: peers}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} of its peers"
          description: >-
            {{ $labels.instance }} has open circuit breakers to {{ $value }} peers. With two of four nodes offline,
            writes fail; with three, reads fail too.
          remediation: >-
            Check the power and network of those nodes. If only this node reports the alert, it is the one that is cut
            off.
          runbook: docs/ALERTS.md#multiplenodesunreachable

      # Fault: three nodes or their drives hang while clients use access keys that the remaining node has not loaded.
      - alert: ConfigReadTimeoutHigh
        expr: sum by (job) (rate(rustfs_config_read_timeouts_total[5m])) > 0.5
        for: 2m
        labels: {severity: warning, component: identity}
        annotations:
          summary: Identity or configuration reads are timing out
          description: >-
            {{ $value | humanize }} reads per second timed out after 10 s (threshold 0.5). Requests that depend on them
            fail with 503.
          remediation: Restore unreachable nodes and hung drives. The reads recover when quorum returns.
          runbook: docs/ALERTS.md#configreadtimeouthigh

      # Fault: one drive hangs (freeze its block device). It is then checked every 1.5 s, and every check counts as a
      # timeout.
      - alert: DiskStateCheckTimeoutHigh
        expr: sum by (job) (rate(rustfs_disk_state_check_timeouts_total[5m])) > 0.5
        for: 2m
        labels: {severity: warning, component: drives}
        annotations:
          summary: Drive state checks are timing out
          description: >-
            {{ $value | humanize }} state checks per second timed out after 3 s (threshold 0.5). One hung drive causes
            0.67.
          remediation: >-
            Run `holdfast drive list`. Saturated drives are busy, not faulty (see DrivesSaturated). For hung drives, see
            DriveOffline and the kernel log.
          runbook: docs/ALERTS.md#diskstatechecktimeouthigh

      # Fault: one of a node's four drives is slowed to 2.5 s per sync.
      - alert: DiskStateCheckSlow
        expr: >-
          histogram_quantile(0.95, sum by (instance, le) (
          rate(rustfs_disk_state_check_duration_seconds_bucket[5m]))) > 2
        for: 5m
        labels: {severity: warning, component: drives}
        annotations:
          summary: "Drive state checks on {{ $labels.instance }} are slow"
          description: "The 95th percentile is {{ $value | humanizeDuration }} (threshold 2 s)."
          remediation: >-
            Compare the drives on the dashboard. If most are slow, see DrivesSaturated. Replace a drive only if it stays
            much slower than the others.
          runbook: docs/ALERTS.md#diskstatecheckslow

      # Fault: two peers are frozen, so each identity refresh times out after 3 s and is retried.
      - alert: IAMOperationSlow
        expr: >-
          histogram_quantile(0.95, sum by (instance, le) (
          rate(rustfs_config_read_duration_seconds_bucket{operation="iam"}[5m]))) > 5
        for: 5m
        labels: {severity: warning, component: identity}
        annotations:
          summary: "Identity reads on {{ $labels.instance }} are slow"
          description: "The 95th percentile is {{ $value | humanizeDuration }} (threshold 5 s, timeout 10 s)."
          remediation: Check for slow or frozen peers and for slow drives.
          runbook: docs/ALERTS.md#iamoperationslow

      # Fault: one node loses power for more than five minutes.
      - alert: NodeUnreachableExtended
        expr: max by (peer) (max_over_time(holdfast_breaker_state[1m])) == 2
        for: 5m
        labels: {severity: warning, component: peers}
        annotations:
          summary: "{{ $labels.peer }} is unreachable"
          description: >-
            A circuit breaker to {{ $labels.peer }} has been open for more than five minutes. Requests continue without
            the node, and the writes that it misses are queued for repair.
          remediation: Restore the node. It rejoins and is repaired automatically.
          runbook: docs/ALERTS.md#nodeunreachableextended

      # Fault: all drives of three nodes are slowed to 3 s per sync while clients delete objects. Uploads and copies are
      # excluded, because their duration depends on their size.
      - alert: OperationDurationSpike
        expr: >-
          sum by (instance) (rate(holdfast_request_first_byte_seconds_sum{operation!~"PutObject|UploadPart|UploadPartCopy|CopyObject"}[5m]))
          / sum by (instance) (rate(holdfast_request_first_byte_seconds_count{operation!~"PutObject|UploadPart|UploadPartCopy|CopyObject"}[5m])) > 3
        for: 5m
        labels: {severity: warning, component: requests}
        annotations:
          summary: "Requests to {{ $labels.instance }} are slow"
          description: "The mean time to first byte is {{ $value | humanizeDuration }} (threshold 3 s)."
          remediation: Compare latencies by operation, peer and drive on the dashboard to find the slow part.
          runbook: docs/ALERTS.md#operationdurationspike

      # Fault: sixteen clients overwrite one key (its lock is contended), or a lock server is frozen.
      - alert: LockRetryRateHigh
        expr: sum by (job) (rate(rustfs_config_lock_retries_total[5m])) > 1
        for: 5m
        labels: {severity: info, component: locks}
        annotations:
          summary: Lock retry rate is high
          description: "{{ $value | humanize }} lock attempts per second are retried (threshold 1)."
          remediation: Check the resource class. "object" means that clients write the same keys concurrently.
          runbook: docs/ALERTS.md#lockretryratehigh

  - name: holdfast-data
    rules:
      # Fault: two of four nodes lose power.
      - alert: WriteQuorumLost
        expr: min by (job, set) (holdfast_set_write_tolerance) < 0
        for: 1m
        labels: {severity: critical, component: data}
        annotations:
          summary: "Erasure set {{ $labels.set }} has lost write quorum"
          description: >-
            At least one node reaches too few drives of set {{ $labels.set }} (tolerance {{ $value }}). Writes fail with
            503 and resume automatically.
          remediation: Bring back the nodes or drives that `holdfast status` shows as offline. Writes then resume.
          runbook: docs/ALERTS.md#writequorumlost

      # Fault: three of four nodes lose power.
      - alert: ReadQuorumLost
        expr: min by (job, set) (holdfast_set_read_tolerance) < 0
        for: 1m
        labels: {severity: critical, component: data}
        annotations:
          summary: "Erasure set {{ $labels.set }} has lost read quorum"
          description: >-
            At least one node reaches too few drives of set {{ $labels.set }} (tolerance {{ $value }}). Requests fail
            with 503 until the drives return. This alone loses no data.
          remediation: Restore nodes or drives of this set. Do not replace drives now.
          runbook: docs/ALERTS.md#readquorumlost

      # Fault: one node of a 12+4 cluster loses power under load, or an 8+8 cluster has one node offline and two slow
      # drives on each other node. An idle cluster is detected by its read tolerance of 0, unless the set has only one
      # drive.
      - alert: StripeMarginSpent
        expr: >-
          sum by (job, set) (rate(holdfast_thin_writes_total[5m]))
          / sum by (job, set) (rate(holdfast_stripe_margin_count[5m])) > 0.01
          or (min by (job, set) (holdfast_set_read_tolerance) == 0
          and min by (job, set) (holdfast_set_drives_online) > 1)
        for: 5m
        labels: {severity: warning, component: data}
        annotations:
          summary: "Erasure set {{ $labels.set }} cannot tolerate another node failure"
          description: >-
            Writes are acknowledged with fewer spare shards than one node holds, or the online drives are just enough
            for reads. Another failure makes data unreadable until it is repaired or the drives return.
          remediation: Restore the missing nodes or drives, and let repair finish before any other maintenance.
          runbook: docs/ALERTS.md#stripemarginspent

      # Fault: a node stays offline, or returns after an hour while a drive needed for its repair hangs.
      - alert: RepairBacklogOld
        expr: max by (instance) (holdfast_repair_oldest_seconds) > 1800
        for: 10m
        labels: {severity: warning, component: data}
        annotations:
          summary: "Repair on {{ $labels.instance }} is behind"
          description: "The oldest entry of the repair queue has waited for {{ $value | humanizeDuration }}."
          remediation: Run `holdfast jobs` to see what delays repair. Restore what is offline, or reduce the load.
          runbook: docs/ALERTS.md#repairbacklogold

      # Fault: bits are flipped in shard files, and the objects are then read. The second clause covers a drive's first
      # corrupt block, because a new counter shows no increase.
      - alert: RottenBlocksFound
        expr: >-
          sum by (instance, drive) (increase(holdfast_rotten_blocks_total[15m])) > 0
          or sum by (instance, drive) (
          holdfast_rotten_blocks_total unless holdfast_rotten_blocks_total offset 15m) > 0
        labels: {severity: warning, component: data}
        annotations:
          summary: "Corrupt blocks on {{ $labels.drive }}"
          description: >-
            {{ $labels.instance }} found checksum errors on {{ $labels.drive }}. If enough other shards are intact,
            clients receive correct data and the corrupt shards are repaired.
          remediation: >-
            Run `holdfast heal scrub` to find other damage, and replace the drive if this recurs. Without parity, as on
            a single drive, nothing is repaired: restore the damaged objects from a backup.
          runbook: docs/ALERTS.md#rottenblocksfound

      # Fault: more shards of one object are altered than its parity can replace, then the object is read.
      - alert: DataCorrupt
        expr: sum by (instance) (increase(holdfast_corrupt_reads_total[1h])) > 0
        labels: {severity: critical, component: data}
        annotations:
          summary: "{{ $labels.instance }} read corrupt data"
          description: >-
            An object failed an integrity check on {{ $labels.instance }} and could not be reconstructed. The
            request failed with DataCorrupt.
          remediation: Find the object in the log event "object data corrupt", and restore it from a replica or backup.
          runbook: docs/ALERTS.md#datacorrupt

      # Fault: a shard file of a single drive is deleted, and a scrub runs.
      - alert: ObjectsUnreadable
        expr: max by (job) (holdfast_unreadable_objects) > 0
        for: 1m
        labels: {severity: critical, component: data}
        annotations:
          summary: "Unreadable objects: {{ $value }}"
          description: These versions have too few intact shards. The count stops at 1,000.
          remediation: >-
            Bring back any offline drives. Then run `holdfast heal unreadable`, which names each object and its remedy.
          runbook: docs/ALERTS.md#objectsunreadable

      # Fault: a node is started with a wrong cluster secret.
      - alert: IdentitiesUnreadable
        expr: max by (job) (holdfast_identity_unreadable) > 0
        for: 2m
        labels: {severity: critical, component: identity}
        annotations:
          summary: The stored users and master keys cannot be read
          description: They are damaged, or were encrypted with another cluster secret.
          remediation: If the cluster secret was changed, restore it. The root user's `holdfast status` has the reason.
          runbook: docs/ALERTS.md#identitiesunreadable

      # Fault: one drive of a mirror is filled to its reserve.
      - alert: StorageFull
        expr: max by (job, set) (holdfast_set_full) > 0
        for: 1m
        labels: {severity: critical, component: data}
        annotations:
          summary: "Erasure set {{ $labels.set }} is full and rejects uploads"
          description: Too few drives have space, so uploads fail with 507. Reads and deletes work.
          remediation: Delete objects, old versions or incomplete uploads (`holdfast bucket uploads`), or add space.
          runbook: docs/ALERTS.md#storagefull

      # Fault: the scrub is disabled and the wall clock is set 40 days ahead.
      - alert: ScrubOverdue
        expr: time() - holdfast_scrub_last_pass_timestamp_seconds > 35 * 86400
        for: 1h
        labels: {severity: info, component: data}
        annotations:
          summary: "Scrub of {{ $labels.drive }} on {{ $labels.instance }} is overdue"
          description: "The last full scrub ended {{ $value | humanizeDuration }} ago (threshold 35 days)."
          remediation: Run `holdfast heal scrub`, and check that the drive is fast enough to finish it.
          runbook: docs/ALERTS.md#scruboverdue

      # Fault: two nodes lose power during writes and stay offline.
      - alert: UndecidedWritesOld
        expr: max by (instance) (holdfast_undecided_oldest_seconds) > 300
        for: 2m
        labels: {severity: warning, component: data}
        annotations:
          summary: "{{ $labels.instance }} has unresolved in-doubt writes"
          description: >-
            The oldest in-doubt write is {{ $value | humanizeDuration }} old. Reads of its key fail with 503 until it is
            resolved.
          remediation: Restore the nodes or drives that hold these keys. The writes are then resolved automatically.
          runbook: docs/ALERTS.md#undecidedwritesold

  - name: holdfast-drives
    rules:
      # Fault: a drive hangs, fails, is swapped or wiped, or its process is killed repeatedly.
      - alert: DriveOffline
        expr: max by (instance, drive) (holdfast_drive_state) > 0
        for: 1m
        labels: {severity: warning, component: drives}
        annotations:
          summary: "{{ $labels.drive }} on {{ $labels.instance }} is offline"
          description: >-
            Its state is {{ $value }} (1 starting, 2 unformatted, 3 foreign, 4 wrong, 5 corrupt, 6 condemned, 7 hung, 8
            offline). Requests continue without it.
          remediation: >-
            Check that the drive is mounted, and read `holdfast status` and the kernel log. Replace a failed drive, but
            never erase one that may hold the only copy. Drives that hang together share a cause, such as a controller
            or a hypervisor, and need no replacement.
          runbook: docs/ALERTS.md#driveoffline

      # Fault: all drives are limited to 5 MB/s while clients upload for a quarter of an hour. A saturated drive's queue
      # empties now and then, so the rule uses the last minute.
      - alert: DrivesSaturated
        expr: count by (instance) (max_over_time(holdfast_drive_saturated[1m]) == 1) > 0
        for: 10m
        labels: {severity: warning, component: drives}
        annotations:
          summary: "Drives of {{ $labels.instance }} are saturated"
          description: >-
            Operations have been queueing for {{ $value }} of its drives. The drives are online and working, and clients
            are slowed down to their speed.
          remediation: Reduce the load or competing I/O, raise the I/O limits of virtual disks, or add drives.
          runbook: docs/ALERTS.md#drivessaturated

      # Fault: a node's certificate is replaced by one that expires in ten days.
      - alert: CertificateExpiring
        expr: min by (instance) (holdfast_certificate_not_after_timestamp_seconds > 0) - time() < 14 * 86400
        for: 10m
        labels: {severity: warning, component: tls}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires soon"
          description: >-
            It expires in {{ $value | humanizeDuration }} (threshold 14 days). Clients and peers will then reject it.
          remediation: Write a renewed certificate and key to the same files. The node loads them within a minute.
          runbook: docs/ALERTS.md#certificateexpiring

      # Fault: Vault is sealed, or the node's token has expired.
      - alert: VaultUnavailable
        expr: max by (instance) (holdfast_vault_unavailable) > 0
        for: 1m
        labels: {severity: critical, component: vault}
        annotations:
          summary: "{{ $labels.instance }} cannot use Vault"
          description: Vault is sealed or unreachable, or it rejects the node's token. Writes under Vault keys fail, and reads may.
          remediation: Unseal Vault, restore the connection to it, or replace the token.
          runbook: docs/ALERTS.md#vaultunavailable

      # Fault: the node is given a token that cannot be renewed and expires in five minutes.
      - alert: VaultTokenExpiring
        expr: max by (instance) (holdfast_vault_token_expiring) > 0
        labels: {severity: warning, component: vault}
        annotations:
          summary: "The Vault token of {{ $labels.instance }} expires soon"
          description: The token is not renewable, has reached its maximum TTL, or may not renew itself.
          remediation: Write a new token to HOLDFAST_VAULT_TOKEN_FILE; the node needs no restart.
          runbook: docs/ALERTS.md#vaulttokenexpiring

      # Fault: min_decryption_version is raised before the objects are rewrapped.
      - alert: VaultKeyRefused
        expr: sum by (instance, reason) (rate(holdfast_vault_failures_total{reason!="unavailable"}[5m])) > 0
        labels: {severity: warning, component: vault}
        annotations:
          summary: "Vault refused a key for {{ $labels.instance }}: {{ $labels.reason }}"
          description: Requests fail because the token's policy denies a key, or because a key or its version is withdrawn.
          remediation: Correct the policy, or lower min_decryption_version again and rewrap the objects.
          runbook: docs/ALERTS.md#vaultkeyrefused

      # Fault: a drive is filled to 90 %.
      - alert: DriveFull
        expr: >-
          1 - min by (instance, drive) (holdfast_drive_free_bytes)
          / max by (instance, drive) (holdfast_drive_total_bytes) > 0.85
        for: 5m
        labels: {severity: warning, component: drives}
        annotations:
          summary: >-
            {{ $labels.drive }} on {{ $labels.instance }} is low on space
            {{- with printf "holdfast_drive_reclaimable_bytes{instance=%q,drive=%q} > 0" $labels.instance $labels.drive
            | query }}; {{ . | first | value | humanize1024 }}B will be freed{{ end }}
          description: "The drive is {{ $value | humanizePercentage }} full (threshold 85 %)."
          remediation: >-
            Delete objects, old versions or incomplete uploads (`holdfast bucket uploads`), or add space
            (`holdfast drive add`; `holdfast layout` shows where).
          runbook: docs/ALERTS.md#drivefull

      # Fault: a drive is filled to 97 %.
      - alert: DriveFull
        expr: >-
          1 - min by (instance, drive) (holdfast_drive_free_bytes)
          / max by (instance, drive) (holdfast_drive_total_bytes) > 0.95
          or 1 - min by (instance, drive) (holdfast_drive_free_bytes)
          / max by (instance, drive) (holdfast_drive_total_bytes)
          and min by (instance, drive) (holdfast_drive_free_bytes)
          <= max by (instance, drive) (holdfast_drive_reserve_bytes)
        for: 1m
        labels: {severity: critical, component: drives}
        annotations:
          summary: >-
            {{ $labels.drive }} on {{ $labels.instance }} is almost full
            {{- with printf "holdfast_drive_reclaimable_bytes{instance=%q,drive=%q} > 0" $labels.instance $labels.drive
            | query }}; {{ . | first | value | humanize1024 }}B will be freed{{ end }}
          description: >-
            The drive is {{ $value | humanizePercentage }} full (threshold 95 %, or only its reserve is left). At its
            reserve a drive rejects new shards, and with too many such drives writes fail with 507.
          remediation: Delete data now, which works on full drives too, or add space (`holdfast drive add`).
          runbook: docs/ALERTS.md#drivefull

  - name: holdfast-nodes
    rules:
      # Fault: every node loses power. All other rules need a node that reports. The three parts cover targets
      # that fail; a job of any name whose targets fail or disappear, as pods do; and no target at all.
      - alert: AllNodesDown
        expr: >-
          (max by (job, namespace) (up{job=~".*holdfast.*"}) == 0
          or (count by (job, namespace) (last_over_time(holdfast_clock_timestamp_seconds[24h]))
          unless count by (job, namespace) (holdfast_clock_timestamp_seconds)))
          or on () absent(holdfast_clock_timestamp_seconds)
        for: 1m
        labels: {severity: critical, component: node}
        annotations:
          summary: Prometheus cannot reach any node of the cluster
          description: >-
            No scrape has succeeded for a minute. The cluster is down or cut off from Prometheus, and no other alert can
            fire.
          remediation: Check power, network and processes of the nodes, then Prometheus' list of targets.
          runbook: docs/ALERTS.md#allnodesdown

      # Fault: a single node starts while its only drive is not mounted. A node exports no erasure sets until it serves.
      - alert: NodeNotServing
        expr: >-
          count by (instance) (holdfast_clock_timestamp_seconds)
          unless count by (instance) (holdfast_set_drives_online)
        for: 2m
        labels: {severity: critical, component: node}
        annotations:
          summary: "{{ $labels.instance }} cannot start serving"
          description: The node is waiting for its drives or peers. Its requests fail with 503.
          remediation: >-
            Mount the node's drives and start its peers; its log names what is missing or damaged. Do not erase a
            drive. If the node has exited, start it again.
          runbook: docs/ALERTS.md#nodenotserving

      # Fault: one of four nodes loses power: three lock servers are left, and three is the quorum.
      - alert: LockHealthDegraded
        expr: >-
          (1 + sum by (instance) (holdfast_peer_up))
          == (floor((1 + count by (instance) (holdfast_peer_up)) / 2) + 1)
          and sum by (instance) (holdfast_peer_up) < count by (instance) (holdfast_peer_up)
        for: 2m
        labels: {severity: warning, component: locks}
        annotations:
          summary: The lock service cannot tolerate another node failure
          description: >-
            {{ $labels.instance }} reaches {{ $value }} lock servers including its own, which is exactly the quorum. If
            another fails, writes will fail.
          remediation: Restore the offline node before any maintenance on another.
          runbook: docs/ALERTS.md#lockhealthdegraded

      # Fault: two of four nodes lose power.
      - alert: LockHealthUnhealthy
        expr: >-
          (1 + sum by (instance) (holdfast_peer_up))
          < (floor((1 + count by (instance) (holdfast_peer_up)) / 2) + 1)
        for: 1m
        labels: {severity: critical, component: locks}
        annotations:
          summary: The lock service has lost quorum
          description: >-
            {{ $labels.instance }} reaches only {{ $value }} lock servers including its own. Writes and IAM changes
            fail; reads continue.
          remediation: Restore nodes until more than half are online.
          runbook: docs/ALERTS.md#lockhealthunhealthy

      # Fault: two nodes lose power under load: peers are lost, and lock timeouts follow within 30 s.
      - alert: CascadingFailureDetected
        expr: max by (instance, pattern) (holdfast_cascade_active) == 1
        labels: {severity: warning, component: node}
        annotations:
          summary: "Cascading failure: {{ $labels.pattern }}"
          description: "{{ $labels.instance }} saw one kind of failure follow another within the pattern's time window."
          remediation: Fix the first failure in the pattern's name. The second is its effect.
          runbook: docs/ALERTS.md#cascadingfailuredetected

      # Fault: a node loses power under load three times within an hour.
      - alert: RecurringCascadingFailures
        expr: sum by (instance, pattern) (increase(holdfast_cascades_total[1h])) > 2
        labels: {severity: warning, component: node}
        annotations:
          summary: "Recurring cascading failure: {{ $labels.pattern }}"
          description: "{{ $labels.instance }} counted it {{ $value | humanize }} times within an hour."
          remediation: Take the failing node or drive out of service until it is fixed.
          runbook: docs/ALERTS.md#recurringcascadingfailures

      # Fault: after ten healthy minutes, a node's links are delayed by 250 ms for 15 minutes (the scenario slow-link).
      - alert: ConditionDegraded
        expr: >-
          max by (instance, kind, name) (holdfast_condition_step) > 0
          and max by (instance, kind, name) (holdfast_condition_step) < 3
        for: 10m
        labels: {severity: warning, component: node}
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} is degraded"
          description: >-
            {{ $labels.instance }} avoids it because it is slower than usual or returns errors (step {{ $value }}: 1 for
            reads, 2 for writes too).
          remediation: Check for competing load, then check the hardware. It returns to normal use automatically.
          runbook: docs/ALERTS.md#conditiondegraded

      # Fault: one drive takes twice its usual time for half a day, or fails its syncs six times within hours.
      - alert: FailurePredicted
        expr: max by (instance, kind, name) (holdfast_condition_failing) == 1
        labels: {severity: warning, component: node}
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} is likely to fail soon"
          description: >-
            {{ $labels.instance }} has seen hours of increased latency, or repeated errors. No data is lost yet.
          remediation: Plan its replacement while the rest of the cluster is healthy.
          runbook: docs/ALERTS.md#failurepredicted

      # Fault: for several minutes, more clients upload large objects to one node than it admits.
      - alert: Overloaded
        expr: sum by (instance, class) (rate(holdfast_admission_refused_total[5m])) > 0.2
        for: 5m
        labels: {severity: warning, component: node}
        annotations:
          summary: "{{ $labels.instance }} is rejecting {{ $labels.class }} requests"
          description: >-
            {{ $value | humanize }} requests per second fail with SlowDown because their class is at its limit
            (threshold 0.2). Other classes are not affected.
          remediation: >-
            Spread clients over all nodes, or run fewer concurrent transfers. More memory helps unless the drives are
            saturated.
          runbook: docs/ALERTS.md#overloaded

      # Fault: a memory leak, after hours of load.
      - alert: MemoryBeyondLimit
        expr: holdfast_memory_bytes > 1.1 * holdfast_memory_limit_bytes
        for: 15m
        labels: {severity: warning, component: node}
        annotations:
          summary: "{{ $labels.instance }} exceeds its memory limit"
          description: >-
            The node and its drive processes use {{ $value | humanize1024 }}B, more than 110 % of HOLDFAST_MEMORY_LIMIT.
            If the machine runs out of memory, the kernel kills one of them.
          remediation: Restart the node (holdfast node restart) and report the bug with a description of the workload.
          runbook: docs/ALERTS.md#memorybeyondlimit

      # Fault: one node's wall clock is set a minute ahead. The threshold is above the duration of a scrape.
      - alert: ClockSkew
        expr: >-
          abs(holdfast_clock_timestamp_seconds - timestamp(holdfast_clock_timestamp_seconds)) > 15
        for: 5m
        labels: {severity: warning, component: node}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong"
          description: >-
            It differs from the clock of Prometheus by {{ $value | humanizeDuration }} (threshold 15 s). Stored data is
            not affected, but beyond 15 minutes client signatures are rejected.
          remediation: Fix time synchronization (chrony, systemd-timesyncd) on the node or on the Prometheus host.
          runbook: docs/ALERTS.md#clockskew

      # Fault: a bucket's replication target is stopped for half an hour while clients write.
      - alert: ReplicationBehind
        expr: max(holdfast_replication_oldest_seconds) > 900
        for: 5m
        labels: {severity: warning, component: node}
        annotations:
          summary: Replication to a remote target is behind
          description: "The oldest unreplicated version has been pending for {{ $value | humanizeDuration }}."
          remediation: Run `holdfast replication status BUCKET` to find the target and the error.
          runbook: docs/ALERTS.md#replicationbehind

      # Fault: a webhook or the audit receiver refuses connections. The node sets `notify` once a problem that no other
      # rule detects has needed action for a minute (an informational one, for an hour).
      - alert: ActionRequired
        expr: max by (job, code, subject, severity) (holdfast_problem{notify="true"})
        labels: {severity: "{{ $labels.severity }}", component: node}
        annotations:
          summary: "Action is required: {{ $labels.code }} {{ $labels.subject }}"
          description: "The cluster cannot fix this automatically. The runbook {{ $labels.code }} explains it."
          remediation: Run `holdfast status --check`, which prints the problem and its remedy.
          runbook: docs/ALERTS.md#actionrequired
