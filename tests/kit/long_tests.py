"""The tests that `make faults` runs instead of `make test-all`: slow ones, most of them variants of another.

Each pattern is searched in a test's ID, and gives it the marker `long`.
"""

from __future__ import annotations

import re

_PATTERNS = (
    r"test_alerts_are_quiet_when_idle_and_fire_in_drills",
    r"test_backups\.py::test_nats_server_backup_is_restored_exactly\[2\.1[12]\]",
    r"test_cluster_script\.py::",
    r"test_compose\.py::test_mqtt_device_reports_to_the_hub_and_keeps_its_session\[\]",
    r"test_compose\.py::test_operator_mode_serves_an_edge_site_and_accounts_from_nsc\[operator\]",
    r"test_compose\.py::test_roles_rejoin_after_a_restart_of_their_networks_holder",
    r"test_compose_upgrade\.py::.*\[(n2|roles|natsfleet)\]",
    r"test_compose_rollback\.py::test_container_in_which",
    r"test_compose_changes\.py::(?!test_rejected)",
    r"test_compose_upgrade\.py::test_role_that_crashes_in_its_own_container_is_rolled_back",
    r"test_console_access\.py::.*\[(?!any-http-trusted|loopback-http-untrusted-(open|users)|any-https-untrusted-operator)",
    r"test_compose_upgrade\.py::test_image_that_crashes_is_rolled_back",
    r"test_damaged_chunk_is_found_before_anything_is_replaced\[(swapped|emptied)-True\]",
    r"test_each_run_has_its_own_deletions",
    r"test_handed_over_data\.py::test_(copies.*\[nodes\]|moved|replacement)",
    r"test_image\.py::test_service_definition_needs_only_another_image\[natsfleet-(wget|file over|volume|store|the )",
    r"test_image\.py::test_service_definition_needs_only_another_image\[natsfleet-(no command\]|-js|long |flags with)",
    r"test_image\.py::test_token_protects_a_container_without_a_command\[secret\]",
    r"test_killed_backup_resumes_and_restores_a_cluster_onto_empty_nodes\[s3\]",
    r"test_lab\.py::(test_edge_site_delivers_over_a_slow_link|.*\[(ipv6|both|ws|wss|gateway)\])",
    r"test_large_object_round_trip\[1\]",
    r"test_matrix\.py::.*\[ours-(?!cluster-leader|leafnodes-at_n1|supercluster-far).*-incremental_backup\]",
    r"test_memory_streams_are_full_before_the_container\[256-3\]",
    r"test_migration\.py::test_all_stream_types_migrate_with_consumers\[2\.1[12]\]",
    r"test_migration\.py::test_twenty_streams_move_under_writes_and_after_a_kill",
    r"test_monitoring_options\.py::.*\[(?!console\.require_login)",
    r"test_mqtt\.py::test_acknowledged_messages_survive_kills_and_sessions_move",
    r"test_new_address\.py|test_dead_node_is_removed_without_a_spare_one",
    r"test_node_whose_url_fails_over_to_another_is_started_again",
    r"test_production\.py",
    r"test_simultaneous_drills_are_each_named_in_time|test_healthy_cluster_raises_nothing",
    r"test_spans\.py::.*\[collector\]",
    r"test_rolling_upgrade\.py::test_systemd_units_are_replaced_through_their_links",
    r"test_second_command_is_refused_while_the_first_holds_the_lock\[s3\]",
    r"test_subscribers_see_only_verified_stamps\[(?![0-3]\])",
    r"test_thousand_sites\.py",
    r"test_tool_kills\.py::(.*\[back-|test_restore_of_a_backup)",
    r"test_tool_topologies\.py::.*\[(cluster|leafnode)\]",
)
LONG_TESTS = re.compile("|".join(_PATTERNS))
