<abi-corpus version='2.1' architecture='elf-amd-x86_64'>
  <elf-variable-symbols>
    <elf-symbol name='abi_tenure_abi_version' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_borrow_gate' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_borrow_leave' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_borrow_observed' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_borrow_precommit' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_borrow_storage_failed' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_borrow_written' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_config_read' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_connect_abi' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_election_campaign' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_election_leader' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_election_proclaim' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_election_resign' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_epoch_admit' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_epoch_read' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_borrow_bound' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_cancel_drain' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_check' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_check_epoch' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_close' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_drain' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_enter' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_enter_class' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_grace' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_heartbeat' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_hold' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_info' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_mode_name' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_mode_parse' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_next_nonce' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_observe' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_open' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_ping_watchdog' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_properties' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_ref_of' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_reset' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_resign' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_set_mode' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_standalone' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_status_of' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_gate_wait' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_granter_acknowledge' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_granter_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_granter_heartbeat' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_granter_open' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_granter_promote' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_granter_resign' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_granter_term' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_groups_watch' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_heartbeat_receiver_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_heartbeat_receiver_open' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_heartbeat_receiver_receive' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_heartbeat_receiver_receive_unnamed' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_log_set' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_log_warn' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_close' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_drain' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_finish_upgrade' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_id' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_issued_leases' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_job_ticks' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_locks' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_once' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_open_abi' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_open_with_service_abi' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_ping_watchdog' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_session' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_setting' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_status' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_subscribe' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_unsubscribe' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_unwatch' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_wait_ready' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_node_watch' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_cancel' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_close' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_get' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_handlers' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_health' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_history' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_next_fires' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_open' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_pause' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_remove' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_reset' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_resume' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_run' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_run_now' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_runs' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_schedule' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_schedules' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_set_distributed_lock' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_status' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_orchestrator_task' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_bind' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_borrow' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_check' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_finish' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_finish_async' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_finish_at' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_finish_observed' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_leave' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_precommit' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_storage_failed' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_permit_try_finish' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_reason_name' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_close' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_confirmed' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_gate' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_open' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_peers' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_primary' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_report_healthy' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_report_link' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_report_unhealthy' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_resign' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_role_of' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_set_persistence' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_set_priority' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_start' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_status' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_replica_wait_registered' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_acquire' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_acquire_all' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_acquire_async' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_annotate' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_cancel' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_close' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_contenders' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_force_release' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_holder' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_holder_local' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_loss_reason' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_open' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_release' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_release_after' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_release_all' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_release_async' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_release_later' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_remaining' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_renew' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_require_ttl' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_revoke' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_session_try_acquire' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_status_is' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_status_name' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_status_text' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_task_check' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_task_finish' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_task_free' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_task_get_info' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_task_stop_reason' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_version_number' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_tenure_version_string' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_borrow' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_bytes' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_contenders' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_epoch_record' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_error' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_event' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_gate' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_gate_opts' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_gate_status' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_granter' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_group_change' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_heartbeat' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_heartbeat_receiver' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_heartbeat_reply' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_holder' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_issued_lease' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_lease_grant' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_location' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_lock_holder' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_lock_info' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_lock_opts' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_lock_service' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_log_position' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_node' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_node_opts' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_orchestrator' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_orchestrator_opts' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_pair' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_permit' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_position' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_replica' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_replica_host' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_replica_opts' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_replica_peer' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_run_opts' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_schedule' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_session' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_task' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_task_dependency' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_task_info' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_task_spec' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_time_window' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
    <elf-symbol name='abi_type_tenure_upstream' size='8' type='object-type' binding='global-binding' visibility='default-visibility' is-defined='yes'/>
  </elf-variable-symbols>
  <abi-instr address-size='64' path='abi.c' language='LANG_C11'>
    <type-decl name='bool' size-in-bits='8' id='c894953d'/>
    <type-decl name='char' size-in-bits='8' id='a84c031d'/>
    <array-type-def dimensions='1' type-id='a84c031d' size-in-bits='1728' id='1ddaa016'>
      <subrange length='216' type-id='f0981eeb' id='83ad04be'/>
    </array-type-def>
    <array-type-def dimensions='1' type-id='a84c031d' size-in-bits='576' id='8a77ef7e'>
      <subrange length='72' type-id='f0981eeb' id='62e54ff6'/>
    </array-type-def>
    <type-decl name='int' size-in-bits='32' id='95e97e5e'/>
    <type-decl name='long int' size-in-bits='64' id='95e97e5f'/>
    <class-decl name='tenure_borrow' size-in-bits='512' is-struct='yes' visibility='default' id='116f1312'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='opaque' type-id='c5c8f07d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_bytes' size-in-bits='128' is-struct='yes' visibility='default' id='0b2315ea'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='ptr' type-id='eaa32e2f' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='len' type-id='b59d7dce' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_contenders' size-in-bits='320' is-struct='yes' visibility='default' id='e30730d4'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='holders' type-id='7393698f' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='holder_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='waiters' type-id='7393698f' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='waiter_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='delay_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_epoch_record' size-in-bits='192' is-struct='yes' visibility='default' id='9b60dfe0'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='bytes' type-id='014804d6' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_error' size-in-bits='2048' is-struct='yes' visibility='default' id='0552fd8f'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='status' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='flags' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='96'>
        <var-decl name='os_errno' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='token' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='retry_after_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='reserved' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='message' type-id='1ddaa016' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_event' size-in-bits='896' is-struct='yes' visibility='default' id='cb1463fd'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='kind' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='session' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='token' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='remaining_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='key' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='name' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='512'>
        <var-decl name='text' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='640'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='704'>
        <var-decl name='count' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='768'>
        <var-decl name='phase' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='800'>
        <var-decl name='reason' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='832'>
        <var-decl name='loss_reason' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='864'>
        <var-decl name='reserved' type-id='8f92235e' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_gate' size-in-bits='64' is-struct='yes' visibility='default' id='9ffbfe38'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_gate_opts' size-in-bits='192' is-struct='yes' visibility='default' id='f948308b'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='reserved0' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='settings' type-id='9241b8a2' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='setting_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_gate_status' size-in-bits='1280' is-struct='yes' visibility='default' id='bebc714f'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='reason' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='phase' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='mode' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='epoch_seen' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='remaining_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='grants' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='renewals' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='losses' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='512'>
        <var-decl name='permits' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='576'>
        <var-decl name='in_flight' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='640'>
        <var-decl name='rejected' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='704'>
        <var-decl name='passed' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='768'>
        <var-decl name='uncertain' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='832'>
        <var-decl name='leader' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='960'>
        <var-decl name='leader_metadata' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1088'>
        <var-decl name='leader_epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1152'>
        <var-decl name='json' type-id='f5c976c3' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_granter' size-in-bits='64' is-struct='yes' visibility='default' id='16dce39c'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_group_change' size-in-bits='384' is-struct='yes' visibility='default' id='47e1debf'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='group' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='primary' type-id='3365278f' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='replicas' type-id='a60687f8' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='replica_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='is_dropped' type-id='c894953d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_heartbeat' size-in-bits='512' is-struct='yes' visibility='default' id='ff5c85b5'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='flags' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='ttl_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='nonce' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='reserved' type-id='85c64d26' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_heartbeat_receiver' size-in-bits='64' is-struct='yes' visibility='default' id='b10dd7db'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_heartbeat_reply' size-in-bits='256' is-struct='yes' visibility='default' id='3c832e82'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='reserved' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='remaining_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='next_nonce' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_holder' size-in-bits='640' is-struct='yes' visibility='default' id='1803de71'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='node' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='metadata' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='session' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='token' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='remaining_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='elapsed_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='512'>
        <var-decl name='mode' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='544'>
        <var-decl name='units' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='576'>
        <var-decl name='limit' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='608'>
        <var-decl name='waiters' type-id='8f92235e' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_issued_lease' size-in-bits='512' is-struct='yes' visibility='default' id='10565387'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='key' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='holder' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='remaining_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='term' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='acknowledged' type-id='c894953d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_lease_grant' size-in-bits='640' is-struct='yes' visibility='default' id='99927a6a'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='holder' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='heartbeat' type-id='e4aed968' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_location' size-in-bits='448' is-struct='yes' visibility='default' id='c37e7658'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='group' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='node' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='address' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_lock_holder' size-in-bits='768' is-struct='yes' visibility='default' id='dbb6038f'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='reserved0' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='token' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='remaining_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='node' type-id='8a77ef7e' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_lock_info' size-in-bits='256' is-struct='yes' visibility='default' id='f61ed605'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='key' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='holders' type-id='7393698f' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='holder_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_lock_opts' size-in-bits='512' is-struct='yes' visibility='default' id='acee502b'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='flags' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='mode' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='96'>
        <var-decl name='units' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='limit' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='160'>
        <var-decl name='reserved0' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='ttl_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='lock_delay_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='metadata' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='owner' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_lock_service' size-in-bits='1088' is-struct='yes' visibility='default' id='80e78364'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='capabilities' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='ttl_granularity_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='ttl_min_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='ttl_max_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='node_id' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='user' type-id='eaa32e2f' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='try_acquire' type-id='66bbcd9d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='512'>
        <var-decl name='release' type-id='f56a9b60' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='576'>
        <var-decl name='holder' type-id='b8b6091c' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='640'>
        <var-decl name='renew' type-id='fa0a935a' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='704'>
        <var-decl name='acquire' type-id='66bbcd9d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='768'>
        <var-decl name='free' type-id='b7f9d8e6' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='832'>
        <var-decl name='reserved' type-id='85c64d26' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_log_position' size-in-bits='128' is-struct='yes' visibility='default' id='c56f1ef3'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='offset' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_node' size-in-bits='64' is-struct='yes' visibility='default' id='de83407f'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_node_opts' size-in-bits='320' is-struct='yes' visibility='default' id='dd76d89e'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='reserved0' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='config' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='settings' type-id='9241b8a2' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='setting_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_orchestrator' size-in-bits='64' is-struct='yes' visibility='default' id='c27b0f57'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_orchestrator_opts' size-in-bits='256' is-struct='yes' visibility='default' id='5167b0c6'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='version' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='labels' type-id='9241b8a2' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='label_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='capacity' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='224'>
        <var-decl name='no_drive' type-id='c894953d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='232'>
        <var-decl name='lock_only' type-id='c894953d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='240'>
        <var-decl name='reserved' type-id='0f4b9e74' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_pair' size-in-bits='256' is-struct='yes' visibility='default' id='b44046af'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='name' type-id='0b2315ea' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='value' type-id='0b2315ea' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_permit' size-in-bits='1024' is-struct='yes' visibility='default' id='fd8e6bec'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='opaque' type-id='f3136236' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_position' size-in-bits='320' is-struct='yes' visibility='default' id='3893021c'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='kind' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='epoch' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='offset' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='applied' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='has_applied' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='288'>
        <var-decl name='refuses_clients' type-id='8f92235e' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_replica' size-in-bits='64' is-struct='yes' visibility='default' id='b91f6d4d'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_replica_host' size-in-bits='640' is-struct='yes' visibility='default' id='1f391760'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='modes' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='user' type-id='eaa32e2f' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='position' type-id='984f3160' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='follow' type-id='534102f2' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='promote' type-id='724c5739' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='free' type-id='b7f9d8e6' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='reserved' type-id='85c64d26' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_replica_opts' size-in-bits='448' is-struct='yes' visibility='default' id='ac2597e4'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='priority' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='address' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='labels' type-id='9241b8a2' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='label_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='callback_timeout_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='384'>
        <var-decl name='unreachable_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_replica_peer' size-in-bits='320' is-struct='yes' visibility='default' id='772e9186'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='node' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='address' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='in_sync' type-id='c894953d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='264'>
        <var-decl name='is_reachable' type-id='c894953d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_run_opts' size-in-bits='512' is-struct='yes' visibility='default' id='3c12364b'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='force' type-id='c894953d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='target' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='key' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='params' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='tick_ms' type-id='9da381c4' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_schedule' size-in-bits='2240' is-struct='yes' visibility='default' id='30bb629e'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='scope' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='id' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='tasks' type-id='79643921' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='task_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='cron' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='every_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='512'>
        <var-decl name='anchor_ms' type-id='9da381c4' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='576'>
        <var-decl name='zone' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='704'>
        <var-decl name='params' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='832'>
        <var-decl name='windows' type-id='da53faf4' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='896'>
        <var-decl name='window_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='960'>
        <var-decl name='blackouts' type-id='da53faf4' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1024'>
        <var-decl name='blackout_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1088'>
        <var-decl name='required_labels' type-id='9241b8a2' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1152'>
        <var-decl name='required_label_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1216'>
        <var-decl name='attributes' type-id='9241b8a2' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1280'>
        <var-decl name='attribute_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1344'>
        <var-decl name='start_deadline_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1408'>
        <var-decl name='jitter_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1472'>
        <var-decl name='max_runtime_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1536'>
        <var-decl name='lock_ttl_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1600'>
        <var-decl name='max_parallel' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1632'>
        <var-decl name='max_parallel_percent' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1664'>
        <var-decl name='halt_after_failures' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1696'>
        <var-decl name='max_parallel_tasks' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1728'>
        <var-decl name='gap' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1760'>
        <var-decl name='fold' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1792'>
        <var-decl name='on_window_close' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1824'>
        <var-decl name='placement' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1856'>
        <var-decl name='misfire' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1888'>
        <var-decl name='misfire_limit' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1920'>
        <var-decl name='overlap' type-id='3ff5601b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1952'>
        <var-decl name='overlap_limit' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='1984'>
        <var-decl name='lease_ms' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2016'>
        <var-decl name='grace_ms' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2048'>
        <var-decl name='lost_retries' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2080'>
        <var-decl name='min_version' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2112'>
        <var-decl name='priority' type-id='b96825af' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2120'>
        <var-decl name='halt_on_failure' type-id='c894953d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2128'>
        <var-decl name='disabled' type-id='c894953d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2136'>
        <var-decl name='reserved' type-id='0f4ddd0b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='2176'>
        <var-decl name='on_failure' type-id='79643921' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_session' size-in-bits='64' is-struct='yes' visibility='default' id='c9d5e909'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_task' size-in-bits='64' is-struct='yes' visibility='default' id='679c6ad6'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_task_dependency' size-in-bits='192' is-struct='yes' visibility='default' id='90da851e'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='task' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='allow_failure' type-id='c894953d' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_task_info' size-in-bits='1088' is-struct='yes' visibility='default' id='5e5085ef'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='attempt' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='try_number' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='96'>
        <var-decl name='reserved0' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='128'>
        <var-decl name='run' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='token' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='256'>
        <var-decl name='tick_ms' type-id='9da381c4' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='schedule' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='target' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='576'>
        <var-decl name='kind' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='704'>
        <var-decl name='name' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='832'>
        <var-decl name='idempotency_key' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='960'>
        <var-decl name='params' type-id='f5c976c3' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_task_spec' size-in-bits='960' is-struct='yes' visibility='default' id='f9e38cfc'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='min_version' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='kind' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='name' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='params' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='448'>
        <var-decl name='after' type-id='203b760b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='512'>
        <var-decl name='after_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='576'>
        <var-decl name='retry_on' type-id='118aea5b' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='640'>
        <var-decl name='retry_on_count' type-id='b59d7dce' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='704'>
        <var-decl name='max_runtime_ms' type-id='9c313c2d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='768'>
        <var-decl name='retry_max' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='800'>
        <var-decl name='retry_base_ms' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='832'>
        <var-decl name='retry_cap_ms' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='864'>
        <var-decl name='retry_jitter_percent' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='896'>
        <var-decl name='idempotent' type-id='c894953d' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='904'>
        <var-decl name='reserved' type-id='d3538ec5' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_time_window' size-in-bits='48' is-struct='yes' visibility='default' id='fd6488db'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='from_min' type-id='149c6638' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='16'>
        <var-decl name='to_min' type-id='149c6638' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='days' type-id='b96825af' visibility='default'/>
      </data-member>
    </class-decl>
    <class-decl name='tenure_upstream' size-in-bits='384' is-struct='yes' visibility='default' id='e3773bb2'>
      <data-member access='public' layout-offset-in-bits='0'>
        <var-decl name='struct_size' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='32'>
        <var-decl name='reserved0' type-id='8f92235e' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='64'>
        <var-decl name='node' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='192'>
        <var-decl name='address' type-id='f5c976c3' visibility='default'/>
      </data-member>
      <data-member access='public' layout-offset-in-bits='320'>
        <var-decl name='replica_id' type-id='9c313c2d' visibility='default'/>
      </data-member>
    </class-decl>
    <typedef-decl name='__int32_t' type-id='95e97e5e' id='33f57a65'/>
    <typedef-decl name='__int64_t' type-id='95e97e5f' id='0c9942d2'/>
    <typedef-decl name='__uint16_t' type-id='f0981eec' id='253c2d2a'/>
    <typedef-decl name='__uint32_t' type-id='f0981eed' id='62f1140c'/>
    <typedef-decl name='__uint64_t' type-id='f0981eeb' id='8910171f'/>
    <typedef-decl name='__uint8_t' type-id='002ac4a6' id='c51d6389'/>
    <typedef-decl name='int32_t' type-id='33f57a65' id='3ff5601b'/>
    <typedef-decl name='int64_t' type-id='0c9942d2' id='9da381c4'/>
    <typedef-decl name='size_t' type-id='f0981eeb' id='b59d7dce'/>
    <typedef-decl name='tenure_borrow' type-id='116f1312' id='98dd2219'/>
    <typedef-decl name='tenure_bytes' type-id='0b2315ea' id='f5c976c3'/>
    <typedef-decl name='tenure_contenders' type-id='e30730d4' id='06a87577'/>
    <typedef-decl name='tenure_done_fn' type-id='39bb2dac' id='4e539785'/>
    <typedef-decl name='tenure_epoch_record' type-id='9b60dfe0' id='bd73f5b3'/>
    <typedef-decl name='tenure_error' type-id='0552fd8f' id='6771e65e'/>
    <typedef-decl name='tenure_event' type-id='cb1463fd' id='4f93d4a0'/>
    <typedef-decl name='tenure_event_fn' type-id='3a3de49d' id='2e64bb2d'/>
    <typedef-decl name='tenure_follow_fn' type-id='843646f6' id='534102f2'/>
    <typedef-decl name='tenure_gate' type-id='9ffbfe38' id='a991ae0f'/>
    <typedef-decl name='tenure_gate_opts' type-id='f948308b' id='5521240e'/>
    <typedef-decl name='tenure_gate_ref' type-id='fd2032e2' id='ff78894d'/>
    <typedef-decl name='tenure_gate_status' type-id='bebc714f' id='49e2c072'/>
    <typedef-decl name='tenure_granter' type-id='16dce39c' id='06f71629'/>
    <typedef-decl name='tenure_group_change' type-id='47e1debf' id='81a9b51c'/>
    <typedef-decl name='tenure_groups_fn' type-id='76034d00' id='12cf2a15'/>
    <typedef-decl name='tenure_heartbeat' type-id='ff5c85b5' id='e4aed968'/>
    <typedef-decl name='tenure_heartbeat_receiver' type-id='b10dd7db' id='c3cc1160'/>
    <typedef-decl name='tenure_heartbeat_reply' type-id='3c832e82' id='aec891b7'/>
    <typedef-decl name='tenure_holder' type-id='1803de71' id='028d9246'/>
    <typedef-decl name='tenure_issued_lease' type-id='10565387' id='ae42c15c'/>
    <typedef-decl name='tenure_lease_grant' type-id='99927a6a' id='f32d7683'/>
    <typedef-decl name='tenure_location' type-id='c37e7658' id='1c6df1af'/>
    <typedef-decl name='tenure_lock_holder' type-id='dbb6038f' id='42637e8e'/>
    <typedef-decl name='tenure_lock_info' type-id='f61ed605' id='78d8046c'/>
    <typedef-decl name='tenure_lock_opts' type-id='acee502b' id='4541dfee'/>
    <typedef-decl name='tenure_lock_service' type-id='80e78364' id='c9284de3'/>
    <typedef-decl name='tenure_log_fn' type-id='307a1e39' id='e810361f'/>
    <typedef-decl name='tenure_log_position' type-id='c56f1ef3' id='a4298fcc'/>
    <typedef-decl name='tenure_node' type-id='de83407f' id='62f8cf84'/>
    <typedef-decl name='tenure_node_opts' type-id='dd76d89e' id='79d7b127'/>
    <typedef-decl name='tenure_orchestrator' type-id='c27b0f57' id='77b400d0'/>
    <typedef-decl name='tenure_orchestrator_opts' type-id='5167b0c6' id='31433f93'/>
    <typedef-decl name='tenure_pair' type-id='b44046af' id='4a39c50c'/>
    <typedef-decl name='tenure_permit' type-id='fd8e6bec' id='c9310d6b'/>
    <typedef-decl name='tenure_position' type-id='3893021c' id='ee5321eb'/>
    <typedef-decl name='tenure_position_fn' type-id='8a1d9e51' id='984f3160'/>
    <typedef-decl name='tenure_promote_fn' type-id='e7da87a2' id='724c5739'/>
    <typedef-decl name='tenure_replica' type-id='b91f6d4d' id='04c17c04'/>
    <typedef-decl name='tenure_replica_host' type-id='1f391760' id='218b70bb'/>
    <typedef-decl name='tenure_replica_opts' type-id='ac2597e4' id='e50a96a7'/>
    <typedef-decl name='tenure_replica_peer' type-id='772e9186' id='f15d8c85'/>
    <typedef-decl name='tenure_run_opts' type-id='3c12364b' id='f7409864'/>
    <typedef-decl name='tenure_schedule' type-id='30bb629e' id='48d56705'/>
    <typedef-decl name='tenure_session' type-id='c9d5e909' id='f3431fe4'/>
    <typedef-decl name='tenure_task' type-id='679c6ad6' id='661d93dd'/>
    <typedef-decl name='tenure_task_dependency' type-id='90da851e' id='1cfbd853'/>
    <typedef-decl name='tenure_task_fn' type-id='4acb1cf6' id='65da6f6a'/>
    <typedef-decl name='tenure_task_info' type-id='5e5085ef' id='003a0256'/>
    <typedef-decl name='tenure_task_spec' type-id='f9e38cfc' id='713584e1'/>
    <typedef-decl name='tenure_time_window' type-id='fd6488db' id='49d29106'/>
    <typedef-decl name='tenure_upstream' type-id='e3773bb2' id='59e22285'/>
    <typedef-decl name='tenure_write_fn' type-id='1ed1e4cd' id='0ff4b12c'/>
    <typedef-decl name='uint16_t' type-id='253c2d2a' id='149c6638'/>
    <typedef-decl name='uint32_t' type-id='62f1140c' id='8f92235e'/>
    <typedef-decl name='uint64_t' type-id='8910171f' id='9c313c2d'/>
    <typedef-decl name='uint8_t' type-id='c51d6389' id='b96825af'/>
    <array-type-def dimensions='1' type-id='9c313c2d' size-in-bits='960' id='f3136236'>
      <subrange length='15' type-id='f0981eeb' id='8484ba73'/>
    </array-type-def>
    <array-type-def dimensions='1' type-id='9c313c2d' size-in-bits='256' id='85c64d26'>
      <subrange length='4' type-id='f0981eeb' id='16fe7105'/>
    </array-type-def>
    <array-type-def dimensions='1' type-id='9c313c2d' size-in-bits='448' id='c5c8f07d'>
      <subrange length='7' type-id='f0981eeb' id='16fc326e'/>
    </array-type-def>
    <array-type-def dimensions='1' type-id='b96825af' size-in-bits='192' id='014804d6'>
      <subrange length='24' type-id='f0981eeb' id='fdd3342b'/>
    </array-type-def>
    <array-type-def dimensions='1' type-id='b96825af' size-in-bits='16' id='0f4b9e74'>
      <subrange length='2' type-id='f0981eeb' id='52efc4ef'/>
    </array-type-def>
    <array-type-def dimensions='1' type-id='b96825af' size-in-bits='40' id='0f4ddd0b'>
      <subrange length='5' type-id='f0981eeb' id='53010e10'/>
    </array-type-def>
    <array-type-def dimensions='1' type-id='b96825af' size-in-bits='56' id='d3538ec5'>
      <subrange length='7' type-id='f0981eeb' id='16fc326e'/>
    </array-type-def>
    <type-decl name='unsigned char' size-in-bits='8' id='002ac4a6'/>
    <type-decl name='unsigned int' size-in-bits='32' id='f0981eed'/>
    <type-decl name='unsigned long int' size-in-bits='64' id='f0981eeb'/>
    <type-decl name='unsigned short int' size-in-bits='16' id='f0981eec'/>
    <pointer-type-def type-id='36b29fe6' size-in-bits='64' id='ad1826d0'/>
    <pointer-type-def type-id='9478eaeb' size-in-bits='64' id='5fc4a617'/>
    <pointer-type-def type-id='c894953d' size-in-bits='64' id='d8e6b335'/>
    <pointer-type-def type-id='a84c031d' size-in-bits='64' id='26a90f95'/>
    <pointer-type-def type-id='26a90f95' size-in-bits='64' id='9b23c9ad'/>
    <qualified-type-def type-id='a84c031d' const='yes' id='9b45d938'/>
    <pointer-type-def type-id='9b45d938' size-in-bits='64' id='80f4b756'/>
    <pointer-type-def type-id='403dbc71' size-in-bits='64' id='e5f872ed'/>
    <pointer-type-def type-id='cacf0f16' size-in-bits='64' id='36b5e028'/>
    <qualified-type-def type-id='f5c976c3' const='yes' id='2bd01133'/>
    <pointer-type-def type-id='2bd01133' size-in-bits='64' id='118aea5b'/>
    <qualified-type-def type-id='6771e65e' const='yes' id='71d7408e'/>
    <pointer-type-def type-id='71d7408e' size-in-bits='64' id='d9dac22c'/>
    <qualified-type-def type-id='cb1463fd' const='yes' id='f6cf3370'/>
    <pointer-type-def type-id='f6cf3370' size-in-bits='64' id='e22dd6ae'/>
    <qualified-type-def type-id='f948308b' const='yes' id='615ff87e'/>
    <pointer-type-def type-id='615ff87e' size-in-bits='64' id='9e13ec3c'/>
    <qualified-type-def type-id='ff78894d' const='yes' id='3bf7645d'/>
    <pointer-type-def type-id='3bf7645d' size-in-bits='64' id='dd732755'/>
    <pointer-type-def type-id='fe200978' size-in-bits='64' id='83cc4e2a'/>
    <pointer-type-def type-id='0ec34d97' size-in-bits='64' id='d6c148c3'/>
    <pointer-type-def type-id='dd732755' size-in-bits='64' id='1b472ced'/>
    <qualified-type-def type-id='47e1debf' const='yes' id='58ca89cc'/>
    <pointer-type-def type-id='58ca89cc' size-in-bits='64' id='acd71512'/>
    <qualified-type-def type-id='acd71512' const='yes' id='a38ff39d'/>
    <pointer-type-def type-id='a38ff39d' size-in-bits='64' id='329ca915'/>
    <qualified-type-def type-id='ff5c85b5' const='yes' id='0b978f98'/>
    <pointer-type-def type-id='0b978f98' size-in-bits='64' id='f1973536'/>
    <qualified-type-def type-id='1803de71' const='yes' id='62765996'/>
    <pointer-type-def type-id='62765996' size-in-bits='64' id='bc4f42f4'/>
    <qualified-type-def type-id='bc4f42f4' const='yes' id='106ee5bf'/>
    <pointer-type-def type-id='106ee5bf' size-in-bits='64' id='7393698f'/>
    <qualified-type-def type-id='10565387' const='yes' id='1702ffec'/>
    <pointer-type-def type-id='1702ffec' size-in-bits='64' id='ffb8a4b2'/>
    <pointer-type-def type-id='ffb8a4b2' size-in-bits='64' id='27ab1b48'/>
    <pointer-type-def type-id='27ab1b48' size-in-bits='64' id='d45c1b46'/>
    <qualified-type-def type-id='c37e7658' const='yes' id='b2e4efbf'/>
    <pointer-type-def type-id='b2e4efbf' size-in-bits='64' id='3365278f'/>
    <qualified-type-def type-id='f61ed605' const='yes' id='39b1f59c'/>
    <pointer-type-def type-id='39b1f59c' size-in-bits='64' id='8925cd82'/>
    <pointer-type-def type-id='8925cd82' size-in-bits='64' id='8e82bf78'/>
    <pointer-type-def type-id='8e82bf78' size-in-bits='64' id='a9d32e16'/>
    <qualified-type-def type-id='acee502b' const='yes' id='8341553e'/>
    <pointer-type-def type-id='8341553e' size-in-bits='64' id='b3d8ee7c'/>
    <qualified-type-def type-id='80e78364' const='yes' id='39f66713'/>
    <qualified-type-def type-id='c9284de3' const='yes' id='39f66714'/>
    <pointer-type-def type-id='39f66713' size-in-bits='64' id='77e47ebb'/>
    <pointer-type-def type-id='39f66714' size-in-bits='64' id='77e47ebc'/>
    <qualified-type-def type-id='dd76d89e' const='yes' id='ce954677'/>
    <qualified-type-def type-id='79d7b127' const='yes' id='ce954678'/>
    <pointer-type-def type-id='ce954677' size-in-bits='64' id='91fdc467'/>
    <pointer-type-def type-id='ce954678' size-in-bits='64' id='91fdc468'/>
    <qualified-type-def type-id='5167b0c6' const='yes' id='f090e0e3'/>
    <pointer-type-def type-id='f090e0e3' size-in-bits='64' id='7d11dc6b'/>
    <qualified-type-def type-id='4a39c50c' const='yes' id='0f8dd23c'/>
    <pointer-type-def type-id='0f8dd23c' size-in-bits='64' id='9241b8a2'/>
    <qualified-type-def type-id='1f391760' const='yes' id='0290cb0b'/>
    <pointer-type-def type-id='0290cb0b' size-in-bits='64' id='2aefc4f3'/>
    <qualified-type-def type-id='ac2597e4' const='yes' id='0f4f6697'/>
    <pointer-type-def type-id='0f4f6697' size-in-bits='64' id='d6febb87'/>
    <qualified-type-def type-id='772e9186' const='yes' id='52411415'/>
    <qualified-type-def type-id='f15d8c85' const='yes' id='52411416'/>
    <pointer-type-def type-id='52411415' size-in-bits='64' id='bb72df2d'/>
    <pointer-type-def type-id='52411416' size-in-bits='64' id='bb72df2e'/>
    <qualified-type-def type-id='bb72df2d' const='yes' id='75323302'/>
    <pointer-type-def type-id='75323302' size-in-bits='64' id='a60687f8'/>
    <pointer-type-def type-id='bb72df2e' size-in-bits='64' id='1cd51805'/>
    <pointer-type-def type-id='1cd51805' size-in-bits='64' id='927511fd'/>
    <qualified-type-def type-id='3c12364b' const='yes' id='aacbcc14'/>
    <pointer-type-def type-id='aacbcc14' size-in-bits='64' id='1cd2859a'/>
    <qualified-type-def type-id='30bb629e' const='yes' id='f21cd035'/>
    <pointer-type-def type-id='f21cd035' size-in-bits='64' id='425ba0cd'/>
    <qualified-type-def type-id='90da851e' const='yes' id='850f6483'/>
    <pointer-type-def type-id='850f6483' size-in-bits='64' id='203b760b'/>
    <qualified-type-def type-id='f9e38cfc' const='yes' id='c3f75ad1'/>
    <pointer-type-def type-id='c3f75ad1' size-in-bits='64' id='79643921'/>
    <qualified-type-def type-id='fd6488db' const='yes' id='f031c196'/>
    <pointer-type-def type-id='f031c196' size-in-bits='64' id='da53faf4'/>
    <qualified-type-def type-id='e3773bb2' const='yes' id='9169f8d5'/>
    <pointer-type-def type-id='9169f8d5' size-in-bits='64' id='e8d2f96d'/>
    <pointer-type-def type-id='3ff5601b' size-in-bits='64' id='4aafb922'/>
    <pointer-type-def type-id='9da381c4' size-in-bits='64' id='cb785ebf'/>
    <pointer-type-def type-id='cb785ebf' size-in-bits='64' id='e37ce48f'/>
    <pointer-type-def type-id='b59d7dce' size-in-bits='64' id='78c01427'/>
    <pointer-type-def type-id='98dd2219' size-in-bits='64' id='171fbad0'/>
    <pointer-type-def type-id='f5c976c3' size-in-bits='64' id='de1bb7e8'/>
    <pointer-type-def type-id='e30730d4' size-in-bits='64' id='092e0412'/>
    <pointer-type-def type-id='06a87577' size-in-bits='64' id='092e0413'/>
    <pointer-type-def type-id='092e0412' size-in-bits='64' id='ab70a428'/>
    <pointer-type-def type-id='9b60dfe0' size-in-bits='64' id='b3ab2826'/>
    <pointer-type-def type-id='bd73f5b3' size-in-bits='64' id='b3ab2827'/>
    <pointer-type-def type-id='6771e65e' size-in-bits='64' id='45eeb267'/>
    <pointer-type-def type-id='4f93d4a0' size-in-bits='64' id='b353207d'/>
    <pointer-type-def type-id='9ffbfe38' size-in-bits='64' id='0dfd58be'/>
    <pointer-type-def type-id='a991ae0f' size-in-bits='64' id='0dfd58bf'/>
    <pointer-type-def type-id='5521240e' size-in-bits='64' id='0b2bef0b'/>
    <pointer-type-def type-id='bebc714f' size-in-bits='64' id='129103c7'/>
    <pointer-type-def type-id='49e2c072' size-in-bits='64' id='129103c8'/>
    <pointer-type-def type-id='129103c7' size-in-bits='64' id='27492e17'/>
    <pointer-type-def type-id='16dce39c' size-in-bits='64' id='54cd204a'/>
    <pointer-type-def type-id='06f71629' size-in-bits='64' id='54cd204b'/>
    <pointer-type-def type-id='81a9b51c' size-in-bits='64' id='002f2157'/>
    <pointer-type-def type-id='e4aed968' size-in-bits='64' id='ff7be975'/>
    <pointer-type-def type-id='b10dd7db' size-in-bits='64' id='16da83fb'/>
    <pointer-type-def type-id='c3cc1160' size-in-bits='64' id='16da83fc'/>
    <pointer-type-def type-id='3c832e82' size-in-bits='64' id='c36dc4d0'/>
    <pointer-type-def type-id='aec891b7' size-in-bits='64' id='c36dc4d1'/>
    <pointer-type-def type-id='1803de71' size-in-bits='64' id='ba945b99'/>
    <pointer-type-def type-id='028d9246' size-in-bits='64' id='ba945b9a'/>
    <pointer-type-def type-id='ba945b99' size-in-bits='64' id='6a8c5ac9'/>
    <pointer-type-def type-id='ae42c15c' size-in-bits='64' id='5c1b782f'/>
    <pointer-type-def type-id='99927a6a' size-in-bits='64' id='84dbad08'/>
    <pointer-type-def type-id='f32d7683' size-in-bits='64' id='84dbad09'/>
    <pointer-type-def type-id='84dbad08' size-in-bits='64' id='47d18c86'/>
    <pointer-type-def type-id='1c6df1af' size-in-bits='64' id='57774e0e'/>
    <pointer-type-def type-id='57774e0e' size-in-bits='64' id='d4d002ac'/>
    <pointer-type-def type-id='dbb6038f' size-in-bits='64' id='0e9ce627'/>
    <pointer-type-def type-id='42637e8e' size-in-bits='64' id='0e9ce628'/>
    <pointer-type-def type-id='78d8046c' size-in-bits='64' id='40cc7945'/>
    <pointer-type-def type-id='4541dfee' size-in-bits='64' id='ae8f911b'/>
    <pointer-type-def type-id='c9284de3' size-in-bits='64' id='fea87162'/>
    <pointer-type-def type-id='a4298fcc' size-in-bits='64' id='b69aa1c3'/>
    <pointer-type-def type-id='de83407f' size-in-bits='64' id='a48c81f7'/>
    <pointer-type-def type-id='62f8cf84' size-in-bits='64' id='a48c81f8'/>
    <pointer-type-def type-id='79d7b127' size-in-bits='64' id='e29d0794'/>
    <pointer-type-def type-id='c27b0f57' size-in-bits='64' id='f380715f'/>
    <pointer-type-def type-id='77b400d0' size-in-bits='64' id='f3807160'/>
    <pointer-type-def type-id='31433f93' size-in-bits='64' id='4fe88b8c'/>
    <pointer-type-def type-id='4a39c50c' size-in-bits='64' id='044d7d97'/>
    <pointer-type-def type-id='c9310d6b' size-in-bits='64' id='ff86ffda'/>
    <pointer-type-def type-id='3893021c' size-in-bits='64' id='68538a3a'/>
    <pointer-type-def type-id='ee5321eb' size-in-bits='64' id='68538a3b'/>
    <pointer-type-def type-id='b91f6d4d' size-in-bits='64' id='c5d1f99d'/>
    <pointer-type-def type-id='04c17c04' size-in-bits='64' id='c5d1f99e'/>
    <pointer-type-def type-id='218b70bb' size-in-bits='64' id='68e3f216'/>
    <pointer-type-def type-id='e50a96a7' size-in-bits='64' id='8f151012'/>
    <pointer-type-def type-id='f15d8c85' size-in-bits='64' id='7eed1ddc'/>
    <pointer-type-def type-id='f7409864' size-in-bits='64' id='7178de4b'/>
    <pointer-type-def type-id='48d56705' size-in-bits='64' id='213bfa44'/>
    <pointer-type-def type-id='c9d5e909' size-in-bits='64' id='66d89641'/>
    <pointer-type-def type-id='f3431fe4' size-in-bits='64' id='66d89642'/>
    <pointer-type-def type-id='661d93dd' size-in-bits='64' id='b16909cc'/>
    <pointer-type-def type-id='1cfbd853' size-in-bits='64' id='b88b51c4'/>
    <pointer-type-def type-id='5e5085ef' size-in-bits='64' id='1fac7a27'/>
    <pointer-type-def type-id='003a0256' size-in-bits='64' id='1fac7a28'/>
    <pointer-type-def type-id='713584e1' size-in-bits='64' id='d1e3835a'/>
    <pointer-type-def type-id='49d29106' size-in-bits='64' id='5c4573bb'/>
    <pointer-type-def type-id='59e22285' size-in-bits='64' id='899a41a0'/>
    <pointer-type-def type-id='8b88eccc' size-in-bits='64' id='2a9277ee'/>
    <pointer-type-def type-id='59e20191' size-in-bits='64' id='7043a2dd'/>
    <pointer-type-def type-id='90854c32' size-in-bits='64' id='57dcab8c'/>
    <pointer-type-def type-id='9231ca52' size-in-bits='64' id='1193068c'/>
    <pointer-type-def type-id='6870396a' size-in-bits='64' id='aafa889c'/>
    <pointer-type-def type-id='66f25bea' size-in-bits='64' id='ff8edad4'/>
    <pointer-type-def type-id='7173a83e' size-in-bits='64' id='9c61cf98'/>
    <pointer-type-def type-id='08cbd8ee' size-in-bits='64' id='5ccd3fb8'/>
    <pointer-type-def type-id='6f094ecc' size-in-bits='64' id='4d4a804e'/>
    <pointer-type-def type-id='b2a21c09' size-in-bits='64' id='7c589265'/>
    <pointer-type-def type-id='bd7e594f' size-in-bits='64' id='3e9df18b'/>
    <pointer-type-def type-id='922ed90c' size-in-bits='64' id='3695558e'/>
    <pointer-type-def type-id='c212963b' size-in-bits='64' id='0c6ce117'/>
    <pointer-type-def type-id='324ec938' size-in-bits='64' id='e642636a'/>
    <pointer-type-def type-id='23780bc0' size-in-bits='64' id='49774fd2'/>
    <pointer-type-def type-id='480de997' size-in-bits='64' id='a25d3a4b'/>
    <pointer-type-def type-id='5b6ff78f' size-in-bits='64' id='b3d4480b'/>
    <pointer-type-def type-id='d45357e1' size-in-bits='64' id='6ad3fa75'/>
    <pointer-type-def type-id='9c86eb38' size-in-bits='64' id='2ba073a2'/>
    <pointer-type-def type-id='a5a96b35' size-in-bits='64' id='33ddf979'/>
    <pointer-type-def type-id='226baca1' size-in-bits='64' id='d8576435'/>
    <pointer-type-def type-id='f4cb5294' size-in-bits='64' id='e6fcec26'/>
    <pointer-type-def type-id='e526b941' size-in-bits='64' id='5c10527d'/>
    <pointer-type-def type-id='019cb72a' size-in-bits='64' id='d99afd6c'/>
    <pointer-type-def type-id='002bddd5' size-in-bits='64' id='2cc63a89'/>
    <pointer-type-def type-id='95016f59' size-in-bits='64' id='07a327ad'/>
    <pointer-type-def type-id='2432af05' size-in-bits='64' id='1c6fd4e1'/>
    <pointer-type-def type-id='e8c86154' size-in-bits='64' id='ac274dfe'/>
    <pointer-type-def type-id='11452399' size-in-bits='64' id='36737ad5'/>
    <pointer-type-def type-id='142aa844' size-in-bits='64' id='baf9d81e'/>
    <pointer-type-def type-id='293c5493' size-in-bits='64' id='eab9a287'/>
    <pointer-type-def type-id='419f42d1' size-in-bits='64' id='ea27251d'/>
    <pointer-type-def type-id='3c51e27f' size-in-bits='64' id='94dce24b'/>
    <pointer-type-def type-id='e1fa5dce' size-in-bits='64' id='c3f9df10'/>
    <pointer-type-def type-id='10f321dc' size-in-bits='64' id='407d3b0e'/>
    <pointer-type-def type-id='eef858b4' size-in-bits='64' id='928644c6'/>
    <pointer-type-def type-id='11bbc572' size-in-bits='64' id='b6c76fd4'/>
    <pointer-type-def type-id='43707430' size-in-bits='64' id='b0691d7a'/>
    <pointer-type-def type-id='8276a802' size-in-bits='64' id='21e6d074'/>
    <pointer-type-def type-id='97a3d1da' size-in-bits='64' id='f4571a34'/>
    <pointer-type-def type-id='761fe848' size-in-bits='64' id='afd716f2'/>
    <pointer-type-def type-id='084dd09c' size-in-bits='64' id='a54246a6'/>
    <pointer-type-def type-id='baf5f583' size-in-bits='64' id='9d0f4cdf'/>
    <pointer-type-def type-id='baf5f584' size-in-bits='64' id='9d0f4ce0'/>
    <pointer-type-def type-id='509c09cb' size-in-bits='64' id='5d757997'/>
    <pointer-type-def type-id='eec4d768' size-in-bits='64' id='f2c523ea'/>
    <pointer-type-def type-id='cffedd91' size-in-bits='64' id='e80fa42d'/>
    <pointer-type-def type-id='8df3e025' size-in-bits='64' id='06e7e709'/>
    <pointer-type-def type-id='c890a737' size-in-bits='64' id='ef3b9a3b'/>
    <pointer-type-def type-id='f1629869' size-in-bits='64' id='6a362e55'/>
    <pointer-type-def type-id='7530d172' size-in-bits='64' id='dbaec48c'/>
    <pointer-type-def type-id='a4a295e1' size-in-bits='64' id='6bd7ddfd'/>
    <pointer-type-def type-id='be591972' size-in-bits='64' id='106b3a9c'/>
    <pointer-type-def type-id='6f441bf6' size-in-bits='64' id='a9dbef80'/>
    <pointer-type-def type-id='67750cd6' size-in-bits='64' id='172556e8'/>
    <pointer-type-def type-id='8c9724c7' size-in-bits='64' id='7ecb9e3b'/>
    <pointer-type-def type-id='1836e29b' size-in-bits='64' id='8a3b213f'/>
    <pointer-type-def type-id='8c9724c8' size-in-bits='64' id='7ecb9e3c'/>
    <pointer-type-def type-id='4b62d2cd' size-in-bits='64' id='a1577f89'/>
    <pointer-type-def type-id='19911242' size-in-bits='64' id='598d5cfc'/>
    <pointer-type-def type-id='762d2738' size-in-bits='64' id='ae14fc92'/>
    <pointer-type-def type-id='d4e9f795' size-in-bits='64' id='630cae89'/>
    <pointer-type-def type-id='57cd366f' size-in-bits='64' id='aabd1253'/>
    <pointer-type-def type-id='2dcde402' size-in-bits='64' id='d9f34af4'/>
    <pointer-type-def type-id='f8106fbc' size-in-bits='64' id='711f403e'/>
    <pointer-type-def type-id='c1af62f6' size-in-bits='64' id='ba228740'/>
    <pointer-type-def type-id='74a0a884' size-in-bits='64' id='10116a76'/>
    <pointer-type-def type-id='7e87dafe' size-in-bits='64' id='fa5c5ad0'/>
    <pointer-type-def type-id='d4858194' size-in-bits='64' id='b7a9c3b6'/>
    <pointer-type-def type-id='d63fb251' size-in-bits='64' id='d15aac45'/>
    <pointer-type-def type-id='bcb61765' size-in-bits='64' id='47c54201'/>
    <pointer-type-def type-id='e7e05dc5' size-in-bits='64' id='2155a301'/>
    <pointer-type-def type-id='5a04f78f' size-in-bits='64' id='ae4c1f8b'/>
    <pointer-type-def type-id='ae05939f' size-in-bits='64' id='f4a9cbbb'/>
    <pointer-type-def type-id='c9792a54' size-in-bits='64' id='93de0236'/>
    <pointer-type-def type-id='99b518f5' size-in-bits='64' id='24aa6151'/>
    <pointer-type-def type-id='33582412' size-in-bits='64' id='a76ce46c'/>
    <pointer-type-def type-id='c4851ed0' size-in-bits='64' id='9325781a'/>
    <pointer-type-def type-id='72568f52' size-in-bits='64' id='c2026384'/>
    <pointer-type-def type-id='7d959ad4' size-in-bits='64' id='72b744f6'/>
    <pointer-type-def type-id='03d470c2' size-in-bits='64' id='f0caf25c'/>
    <pointer-type-def type-id='2d9fe1ec' size-in-bits='64' id='d9876906'/>
    <pointer-type-def type-id='91082eb1' size-in-bits='64' id='34100c35'/>
    <pointer-type-def type-id='40a20305' size-in-bits='64' id='e655a151'/>
    <pointer-type-def type-id='27b347d7' size-in-bits='64' id='c32eedd3'/>
    <pointer-type-def type-id='2a645690' size-in-bits='64' id='348f9ab2'/>
    <pointer-type-def type-id='b7d31e3a' size-in-bits='64' id='dff6e48c'/>
    <pointer-type-def type-id='009ce59f' size-in-bits='64' id='52d28f5b'/>
    <pointer-type-def type-id='a1bdbb6a' size-in-bits='64' id='55f3bf24'/>
    <pointer-type-def type-id='95fc41e0' size-in-bits='64' id='c9b96032'/>
    <pointer-type-def type-id='9f3491bc' size-in-bits='64' id='5042698e'/>
    <pointer-type-def type-id='05e31cc4' size-in-bits='64' id='f2da4b6e'/>
    <pointer-type-def type-id='09eef3cc' size-in-bits='64' id='68aae32e'/>
    <pointer-type-def type-id='e408ef83' size-in-bits='64' id='d06dea77'/>
    <pointer-type-def type-id='9a0ba108' size-in-bits='64' id='ad24ca02'/>
    <pointer-type-def type-id='4f78c7e5' size-in-bits='64' id='e445fff1'/>
    <pointer-type-def type-id='4a81712e' size-in-bits='64' id='f8092880'/>
    <pointer-type-def type-id='29adcd75' size-in-bits='64' id='795b4109'/>
    <pointer-type-def type-id='c6c95fc3' size-in-bits='64' id='f9e1a46f'/>
    <pointer-type-def type-id='c92afd8d' size-in-bits='64' id='4829ec49'/>
    <pointer-type-def type-id='ab3012f0' size-in-bits='64' id='1519b8a2'/>
    <pointer-type-def type-id='0901c988' size-in-bits='64' id='7ee6e932'/>
    <pointer-type-def type-id='baff165b' size-in-bits='64' id='92412e5f'/>
    <pointer-type-def type-id='dbe97921' size-in-bits='64' id='174c4d2d'/>
    <pointer-type-def type-id='d36ddc54' size-in-bits='64' id='962a0596'/>
    <pointer-type-def type-id='3d19dcec' size-in-bits='64' id='4acb1cf6'/>
    <pointer-type-def type-id='1c3f7df4' size-in-bits='64' id='843646f6'/>
    <pointer-type-def type-id='5b29320d' size-in-bits='64' id='8a1d9e51'/>
    <pointer-type-def type-id='476081b8' size-in-bits='64' id='e7da87a2'/>
    <pointer-type-def type-id='5a367732' size-in-bits='64' id='b8b6091c'/>
    <pointer-type-def type-id='8bf0e64e' size-in-bits='64' id='f56a9b60'/>
    <pointer-type-def type-id='338213a0' size-in-bits='64' id='fa0a935a'/>
    <pointer-type-def type-id='7187df01' size-in-bits='64' id='66bbcd9d'/>
    <pointer-type-def type-id='ae2eaa42' size-in-bits='64' id='0838a534'/>
    <pointer-type-def type-id='93976292' size-in-bits='64' id='85bd2cac'/>
    <pointer-type-def type-id='9eb53f84' size-in-bits='64' id='dfbacc06'/>
    <pointer-type-def type-id='9c313c2d' size-in-bits='64' id='5d6479ae'/>
    <pointer-type-def type-id='61fd5d0d' size-in-bits='64' id='db1706b1'/>
    <pointer-type-def type-id='0a08e821' size-in-bits='64' id='2e10c40d'/>
    <pointer-type-def type-id='2a111350' size-in-bits='64' id='f615a94a'/>
    <pointer-type-def type-id='066dfb30' size-in-bits='64' id='fcd39a12'/>
    <pointer-type-def type-id='75880edc' size-in-bits='64' id='23abf5be'/>
    <pointer-type-def type-id='f525c9d6' size-in-bits='64' id='9d376300'/>
    <pointer-type-def type-id='7660670e' size-in-bits='64' id='a9a49210'/>
    <pointer-type-def type-id='eb60bb0b' size-in-bits='64' id='cf7cf50f'/>
    <pointer-type-def type-id='d4b7325d' size-in-bits='64' id='54e55271'/>
    <pointer-type-def type-id='2c128087' size-in-bits='64' id='3abbd90b'/>
    <pointer-type-def type-id='2d09f04f' size-in-bits='64' id='f6a097ab'/>
    <pointer-type-def type-id='7e36ceef' size-in-bits='64' id='646706c3'/>
    <pointer-type-def type-id='8b9ae9fd' size-in-bits='64' id='dc18ef91'/>
    <pointer-type-def type-id='c5c76c9c' size-in-bits='64' id='b7f9d8e6'/>
    <pointer-type-def type-id='92663839' size-in-bits='64' id='3a3de49d'/>
    <pointer-type-def type-id='9e08c24e' size-in-bits='64' id='76034d00'/>
    <pointer-type-def type-id='2922fb19' size-in-bits='64' id='1ed1e4cd'/>
    <pointer-type-def type-id='5dedb03d' size-in-bits='64' id='307a1e39'/>
    <pointer-type-def type-id='5a3e3222' size-in-bits='64' id='39bb2dac'/>
    <pointer-type-def type-id='48b5725f' size-in-bits='64' id='eaa32e2f'/>
    <class-decl name='tenure_gate_ref' is-struct='yes' visibility='default' is-declaration-only='yes' id='fd2032e2'/>
    <type-decl name='void' id='48b5725f'/>
    <var-decl name='abi_tenure_version_number' type-id='0838a534' mangled-name='abi_tenure_version_number' visibility='default' elf-symbol-id='abi_tenure_version_number'/>
    <var-decl name='abi_tenure_version_string' type-id='e5f872ed' mangled-name='abi_tenure_version_string' visibility='default' elf-symbol-id='abi_tenure_version_string'/>
    <var-decl name='abi_tenure_abi_version' type-id='0838a534' mangled-name='abi_tenure_abi_version' visibility='default' elf-symbol-id='abi_tenure_abi_version'/>
    <var-decl name='abi_tenure_status_name' type-id='36b5e028' mangled-name='abi_tenure_status_name' visibility='default' elf-symbol-id='abi_tenure_status_name'/>
    <var-decl name='abi_tenure_status_text' type-id='36b5e028' mangled-name='abi_tenure_status_text' visibility='default' elf-symbol-id='abi_tenure_status_text'/>
    <var-decl name='abi_tenure_status_is' type-id='5fc4a617' mangled-name='abi_tenure_status_is' visibility='default' elf-symbol-id='abi_tenure_status_is'/>
    <var-decl name='abi_tenure_free' type-id='b7f9d8e6' mangled-name='abi_tenure_free' visibility='default' elf-symbol-id='abi_tenure_free'/>
    <var-decl name='abi_tenure_log_warn' type-id='aafa889c' mangled-name='abi_tenure_log_warn' visibility='default' elf-symbol-id='abi_tenure_log_warn'/>
    <var-decl name='abi_tenure_log_set' type-id='fa5c5ad0' mangled-name='abi_tenure_log_set' visibility='default' elf-symbol-id='abi_tenure_log_set'/>
    <var-decl name='abi_tenure_gate_standalone' type-id='83cc4e2a' mangled-name='abi_tenure_gate_standalone' visibility='default' elf-symbol-id='abi_tenure_gate_standalone'/>
    <var-decl name='abi_tenure_gate_enter' type-id='2a9277ee' mangled-name='abi_tenure_gate_enter' visibility='default' elf-symbol-id='abi_tenure_gate_enter'/>
    <var-decl name='abi_tenure_gate_enter_class' type-id='57dcab8c' mangled-name='abi_tenure_gate_enter_class' visibility='default' elf-symbol-id='abi_tenure_gate_enter_class'/>
    <var-decl name='abi_tenure_gate_check' type-id='1193068c' mangled-name='abi_tenure_gate_check' visibility='default' elf-symbol-id='abi_tenure_gate_check'/>
    <var-decl name='abi_tenure_gate_check_epoch' type-id='dfbacc06' mangled-name='abi_tenure_gate_check_epoch' visibility='default' elf-symbol-id='abi_tenure_gate_check_epoch'/>
    <var-decl name='abi_tenure_gate_properties' type-id='85bd2cac' mangled-name='abi_tenure_gate_properties' visibility='default' elf-symbol-id='abi_tenure_gate_properties'/>
    <var-decl name='abi_tenure_permit_precommit' type-id='711f403e' mangled-name='abi_tenure_permit_precommit' visibility='default' elf-symbol-id='abi_tenure_permit_precommit'/>
    <var-decl name='abi_tenure_permit_check' type-id='711f403e' mangled-name='abi_tenure_permit_check' visibility='default' elf-symbol-id='abi_tenure_permit_check'/>
    <var-decl name='abi_tenure_permit_finish' type-id='711f403e' mangled-name='abi_tenure_permit_finish' visibility='default' elf-symbol-id='abi_tenure_permit_finish'/>
    <var-decl name='abi_tenure_permit_finish_at' type-id='10116a76' mangled-name='abi_tenure_permit_finish_at' visibility='default' elf-symbol-id='abi_tenure_permit_finish_at'/>
    <var-decl name='abi_tenure_permit_finish_observed' type-id='10116a76' mangled-name='abi_tenure_permit_finish_observed' visibility='default' elf-symbol-id='abi_tenure_permit_finish_observed'/>
    <var-decl name='abi_tenure_permit_try_finish' type-id='ad1826d0' mangled-name='abi_tenure_permit_try_finish' visibility='default' elf-symbol-id='abi_tenure_permit_try_finish'/>
    <var-decl name='abi_tenure_permit_finish_async' type-id='646706c3' mangled-name='abi_tenure_permit_finish_async' visibility='default' elf-symbol-id='abi_tenure_permit_finish_async'/>
    <var-decl name='abi_tenure_permit_leave' type-id='f6a097ab' mangled-name='abi_tenure_permit_leave' visibility='default' elf-symbol-id='abi_tenure_permit_leave'/>
    <var-decl name='abi_tenure_permit_storage_failed' type-id='f6a097ab' mangled-name='abi_tenure_permit_storage_failed' visibility='default' elf-symbol-id='abi_tenure_permit_storage_failed'/>
    <var-decl name='abi_tenure_permit_borrow' type-id='ba228740' mangled-name='abi_tenure_permit_borrow' visibility='default' elf-symbol-id='abi_tenure_permit_borrow'/>
    <var-decl name='abi_tenure_permit_bind' type-id='711f403e' mangled-name='abi_tenure_permit_bind' visibility='default' elf-symbol-id='abi_tenure_permit_bind'/>
    <var-decl name='abi_tenure_gate_borrow_bound' type-id='7043a2dd' mangled-name='abi_tenure_gate_borrow_bound' visibility='default' elf-symbol-id='abi_tenure_gate_borrow_bound'/>
    <var-decl name='abi_tenure_borrow_gate' type-id='d6c148c3' mangled-name='abi_tenure_borrow_gate' visibility='default' elf-symbol-id='abi_tenure_borrow_gate'/>
    <var-decl name='abi_tenure_borrow_precommit' type-id='d9f34af4' mangled-name='abi_tenure_borrow_precommit' visibility='default' elf-symbol-id='abi_tenure_borrow_precommit'/>
    <var-decl name='abi_tenure_borrow_written' type-id='3abbd90b' mangled-name='abi_tenure_borrow_written' visibility='default' elf-symbol-id='abi_tenure_borrow_written'/>
    <var-decl name='abi_tenure_borrow_observed' type-id='3abbd90b' mangled-name='abi_tenure_borrow_observed' visibility='default' elf-symbol-id='abi_tenure_borrow_observed'/>
    <var-decl name='abi_tenure_borrow_leave' type-id='54e55271' mangled-name='abi_tenure_borrow_leave' visibility='default' elf-symbol-id='abi_tenure_borrow_leave'/>
    <var-decl name='abi_tenure_borrow_storage_failed' type-id='54e55271' mangled-name='abi_tenure_borrow_storage_failed' visibility='default' elf-symbol-id='abi_tenure_borrow_storage_failed'/>
    <var-decl name='abi_tenure_reason_name' type-id='36b5e028' mangled-name='abi_tenure_reason_name' visibility='default' elf-symbol-id='abi_tenure_reason_name'/>
    <var-decl name='abi_tenure_config_read' type-id='b7a9c3b6' mangled-name='abi_tenure_config_read' visibility='default' elf-symbol-id='abi_tenure_config_read'/>
    <var-decl name='abi_tenure_node_open_abi' type-id='174c4d2d' mangled-name='abi_tenure_node_open_abi' visibility='default' elf-symbol-id='abi_tenure_node_open_abi'/>
    <var-decl name='abi_tenure_connect_abi' type-id='962a0596' mangled-name='abi_tenure_connect_abi' visibility='default' elf-symbol-id='abi_tenure_connect_abi'/>
    <var-decl name='abi_tenure_node_wait_ready' type-id='eab9a287' mangled-name='abi_tenure_node_wait_ready' visibility='default' elf-symbol-id='abi_tenure_node_wait_ready'/>
    <var-decl name='abi_tenure_node_drain' type-id='eab9a287' mangled-name='abi_tenure_node_drain' visibility='default' elf-symbol-id='abi_tenure_node_drain'/>
    <var-decl name='abi_tenure_node_close' type-id='eab9a287' mangled-name='abi_tenure_node_close' visibility='default' elf-symbol-id='abi_tenure_node_close'/>
    <var-decl name='abi_tenure_node_free' type-id='fcd39a12' mangled-name='abi_tenure_node_free' visibility='default' elf-symbol-id='abi_tenure_node_free'/>
    <var-decl name='abi_tenure_node_ping_watchdog' type-id='1c6fd4e1' mangled-name='abi_tenure_node_ping_watchdog' visibility='default' elf-symbol-id='abi_tenure_node_ping_watchdog'/>
    <var-decl name='abi_tenure_node_id' type-id='07a327ad' mangled-name='abi_tenure_node_id' visibility='default' elf-symbol-id='abi_tenure_node_id'/>
    <var-decl name='abi_tenure_node_setting' type-id='ac274dfe' mangled-name='abi_tenure_node_setting' visibility='default' elf-symbol-id='abi_tenure_node_setting'/>
    <var-decl name='abi_tenure_node_status' type-id='07a327ad' mangled-name='abi_tenure_node_status' visibility='default' elf-symbol-id='abi_tenure_node_status'/>
    <var-decl name='abi_tenure_node_subscribe' type-id='baf9d81e' mangled-name='abi_tenure_node_subscribe' visibility='default' elf-symbol-id='abi_tenure_node_subscribe'/>
    <var-decl name='abi_tenure_node_unsubscribe' type-id='eab9a287' mangled-name='abi_tenure_node_unsubscribe' visibility='default' elf-symbol-id='abi_tenure_node_unsubscribe'/>
    <var-decl name='abi_tenure_node_watch' type-id='36737ad5' mangled-name='abi_tenure_node_watch' visibility='default' elf-symbol-id='abi_tenure_node_watch'/>
    <var-decl name='abi_tenure_node_unwatch' type-id='eab9a287' mangled-name='abi_tenure_node_unwatch' visibility='default' elf-symbol-id='abi_tenure_node_unwatch'/>
    <var-decl name='abi_tenure_node_finish_upgrade' type-id='1c6fd4e1' mangled-name='abi_tenure_node_finish_upgrade' visibility='default' elf-symbol-id='abi_tenure_node_finish_upgrade'/>
    <var-decl name='abi_tenure_node_session' type-id='f4a9cbbb' mangled-name='abi_tenure_node_session' visibility='default' elf-symbol-id='abi_tenure_node_session'/>
    <var-decl name='abi_tenure_session_open' type-id='d9876906' mangled-name='abi_tenure_session_open' visibility='default' elf-symbol-id='abi_tenure_session_open'/>
    <var-decl name='abi_tenure_session_close' type-id='a1577f89' mangled-name='abi_tenure_session_close' visibility='default' elf-symbol-id='abi_tenure_session_close'/>
    <var-decl name='abi_tenure_session_free' type-id='a9a49210' mangled-name='abi_tenure_session_free' visibility='default' elf-symbol-id='abi_tenure_session_free'/>
    <var-decl name='abi_tenure_session_try_acquire' type-id='dff6e48c' mangled-name='abi_tenure_session_try_acquire' visibility='default' elf-symbol-id='abi_tenure_session_try_acquire'/>
    <var-decl name='abi_tenure_session_acquire' type-id='348f9ab2' mangled-name='abi_tenure_session_acquire' visibility='default' elf-symbol-id='abi_tenure_session_acquire'/>
    <var-decl name='abi_tenure_session_acquire_all' type-id='e655a151' mangled-name='abi_tenure_session_acquire_all' visibility='default' elf-symbol-id='abi_tenure_session_acquire_all'/>
    <var-decl name='abi_tenure_session_acquire_async' type-id='c32eedd3' mangled-name='abi_tenure_session_acquire_async' visibility='default' elf-symbol-id='abi_tenure_session_acquire_async'/>
    <var-decl name='abi_tenure_session_cancel' type-id='4829ec49' mangled-name='abi_tenure_session_cancel' visibility='default' elf-symbol-id='abi_tenure_session_cancel'/>
    <var-decl name='abi_tenure_session_release' type-id='68aae32e' mangled-name='abi_tenure_session_release' visibility='default' elf-symbol-id='abi_tenure_session_release'/>
    <var-decl name='abi_tenure_session_release_after' type-id='f8092880' mangled-name='abi_tenure_session_release_after' visibility='default' elf-symbol-id='abi_tenure_session_release_after'/>
    <var-decl name='abi_tenure_session_release_async' type-id='e445fff1' mangled-name='abi_tenure_session_release_async' visibility='default' elf-symbol-id='abi_tenure_session_release_async'/>
    <var-decl name='abi_tenure_session_release_later' type-id='dc18ef91' mangled-name='abi_tenure_session_release_later' visibility='default' elf-symbol-id='abi_tenure_session_release_later'/>
    <var-decl name='abi_tenure_session_release_all' type-id='7ee6e932' mangled-name='abi_tenure_session_release_all' visibility='default' elf-symbol-id='abi_tenure_session_release_all'/>
    <var-decl name='abi_tenure_session_renew' type-id='795b4109' mangled-name='abi_tenure_session_renew' visibility='default' elf-symbol-id='abi_tenure_session_renew'/>
    <var-decl name='abi_tenure_session_remaining' type-id='f9e1a46f' mangled-name='abi_tenure_session_remaining' visibility='default' elf-symbol-id='abi_tenure_session_remaining'/>
    <var-decl name='abi_tenure_session_require_ttl' type-id='795b4109' mangled-name='abi_tenure_session_require_ttl' visibility='default' elf-symbol-id='abi_tenure_session_require_ttl'/>
    <var-decl name='abi_tenure_session_loss_reason' type-id='1519b8a2' mangled-name='abi_tenure_session_loss_reason' visibility='default' elf-symbol-id='abi_tenure_session_loss_reason'/>
    <var-decl name='abi_tenure_session_annotate' type-id='d06dea77' mangled-name='abi_tenure_session_annotate' visibility='default' elf-symbol-id='abi_tenure_session_annotate'/>
    <var-decl name='abi_tenure_session_revoke' type-id='ad24ca02' mangled-name='abi_tenure_session_revoke' visibility='default' elf-symbol-id='abi_tenure_session_revoke'/>
    <var-decl name='abi_tenure_session_force_release' type-id='f2da4b6e' mangled-name='abi_tenure_session_force_release' visibility='default' elf-symbol-id='abi_tenure_session_force_release'/>
    <var-decl name='abi_tenure_session_holder' type-id='55f3bf24' mangled-name='abi_tenure_session_holder' visibility='default' elf-symbol-id='abi_tenure_session_holder'/>
    <var-decl name='abi_tenure_session_holder_local' type-id='c9b96032' mangled-name='abi_tenure_session_holder_local' visibility='default' elf-symbol-id='abi_tenure_session_holder_local'/>
    <var-decl name='abi_tenure_session_contenders' type-id='52d28f5b' mangled-name='abi_tenure_session_contenders' visibility='default' elf-symbol-id='abi_tenure_session_contenders'/>
    <var-decl name='abi_tenure_node_locks' type-id='72b744f6' mangled-name='abi_tenure_node_locks' visibility='default' elf-symbol-id='abi_tenure_node_locks'/>
    <var-decl name='abi_tenure_election_campaign' type-id='5042698e' mangled-name='abi_tenure_election_campaign' visibility='default' elf-symbol-id='abi_tenure_election_campaign'/>
    <var-decl name='abi_tenure_election_proclaim' type-id='d06dea77' mangled-name='abi_tenure_election_proclaim' visibility='default' elf-symbol-id='abi_tenure_election_proclaim'/>
    <var-decl name='abi_tenure_election_leader' type-id='55f3bf24' mangled-name='abi_tenure_election_leader' visibility='default' elf-symbol-id='abi_tenure_election_leader'/>
    <var-decl name='abi_tenure_election_resign' type-id='68aae32e' mangled-name='abi_tenure_election_resign' visibility='default' elf-symbol-id='abi_tenure_election_resign'/>
    <var-decl name='abi_tenure_node_once' type-id='9325781a' mangled-name='abi_tenure_node_once' visibility='default' elf-symbol-id='abi_tenure_node_once'/>
    <var-decl name='abi_tenure_node_job_ticks' type-id='c2026384' mangled-name='abi_tenure_node_job_ticks' visibility='default' elf-symbol-id='abi_tenure_node_job_ticks'/>
    <var-decl name='abi_tenure_gate_open' type-id='93de0236' mangled-name='abi_tenure_gate_open' visibility='default' elf-symbol-id='abi_tenure_gate_open'/>
    <var-decl name='abi_tenure_gate_ref_of' type-id='ff8edad4' mangled-name='abi_tenure_gate_ref_of' visibility='default' elf-symbol-id='abi_tenure_gate_ref_of'/>
    <var-decl name='abi_tenure_gate_set_mode' type-id='7c589265' mangled-name='abi_tenure_gate_set_mode' visibility='default' elf-symbol-id='abi_tenure_gate_set_mode'/>
    <var-decl name='abi_tenure_gate_mode_name' type-id='36b5e028' mangled-name='abi_tenure_gate_mode_name' visibility='default' elf-symbol-id='abi_tenure_gate_mode_name'/>
    <var-decl name='abi_tenure_gate_mode_parse' type-id='d15aac45' mangled-name='abi_tenure_gate_mode_parse' visibility='default' elf-symbol-id='abi_tenure_gate_mode_parse'/>
    <var-decl name='abi_tenure_gate_wait' type-id='b3d4480b' mangled-name='abi_tenure_gate_wait' visibility='default' elf-symbol-id='abi_tenure_gate_wait'/>
    <var-decl name='abi_tenure_gate_heartbeat' type-id='9c61cf98' mangled-name='abi_tenure_gate_heartbeat' visibility='default' elf-symbol-id='abi_tenure_gate_heartbeat'/>
    <var-decl name='abi_tenure_gate_ping_watchdog' type-id='5ccd3fb8' mangled-name='abi_tenure_gate_ping_watchdog' visibility='default' elf-symbol-id='abi_tenure_gate_ping_watchdog'/>
    <var-decl name='abi_tenure_gate_next_nonce' type-id='6ad3fa75' mangled-name='abi_tenure_gate_next_nonce' visibility='default' elf-symbol-id='abi_tenure_gate_next_nonce'/>
    <var-decl name='abi_tenure_gate_observe' type-id='a25d3a4b' mangled-name='abi_tenure_gate_observe' visibility='default' elf-symbol-id='abi_tenure_gate_observe'/>
    <var-decl name='abi_tenure_gate_reset' type-id='5ccd3fb8' mangled-name='abi_tenure_gate_reset' visibility='default' elf-symbol-id='abi_tenure_gate_reset'/>
    <var-decl name='abi_tenure_gate_hold' type-id='e642636a' mangled-name='abi_tenure_gate_hold' visibility='default' elf-symbol-id='abi_tenure_gate_hold'/>
    <var-decl name='abi_tenure_gate_drain' type-id='49774fd2' mangled-name='abi_tenure_gate_drain' visibility='default' elf-symbol-id='abi_tenure_gate_drain'/>
    <var-decl name='abi_tenure_gate_cancel_drain' type-id='5ccd3fb8' mangled-name='abi_tenure_gate_cancel_drain' visibility='default' elf-symbol-id='abi_tenure_gate_cancel_drain'/>
    <var-decl name='abi_tenure_gate_grace' type-id='49774fd2' mangled-name='abi_tenure_gate_grace' visibility='default' elf-symbol-id='abi_tenure_gate_grace'/>
    <var-decl name='abi_tenure_gate_resign' type-id='0c6ce117' mangled-name='abi_tenure_gate_resign' visibility='default' elf-symbol-id='abi_tenure_gate_resign'/>
    <var-decl name='abi_tenure_gate_status_of' type-id='4d4a804e' mangled-name='abi_tenure_gate_status_of' visibility='default' elf-symbol-id='abi_tenure_gate_status_of'/>
    <var-decl name='abi_tenure_gate_info' type-id='3695558e' mangled-name='abi_tenure_gate_info' visibility='default' elf-symbol-id='abi_tenure_gate_info'/>
    <var-decl name='abi_tenure_gate_close' type-id='5ccd3fb8' mangled-name='abi_tenure_gate_close' visibility='default' elf-symbol-id='abi_tenure_gate_close'/>
    <var-decl name='abi_tenure_gate_free' type-id='db1706b1' mangled-name='abi_tenure_gate_free' visibility='default' elf-symbol-id='abi_tenure_gate_free'/>
    <var-decl name='abi_tenure_heartbeat_receiver_open' type-id='3e9df18b' mangled-name='abi_tenure_heartbeat_receiver_open' visibility='default' elf-symbol-id='abi_tenure_heartbeat_receiver_open'/>
    <var-decl name='abi_tenure_heartbeat_receiver_receive' type-id='d99afd6c' mangled-name='abi_tenure_heartbeat_receiver_receive' visibility='default' elf-symbol-id='abi_tenure_heartbeat_receiver_receive'/>
    <var-decl name='abi_tenure_heartbeat_receiver_receive_unnamed' type-id='2cc63a89' mangled-name='abi_tenure_heartbeat_receiver_receive_unnamed' visibility='default' elf-symbol-id='abi_tenure_heartbeat_receiver_receive_unnamed'/>
    <var-decl name='abi_tenure_heartbeat_receiver_free' type-id='f615a94a' mangled-name='abi_tenure_heartbeat_receiver_free' visibility='default' elf-symbol-id='abi_tenure_heartbeat_receiver_free'/>
    <var-decl name='abi_tenure_epoch_admit' type-id='47c54201' mangled-name='abi_tenure_epoch_admit' visibility='default' elf-symbol-id='abi_tenure_epoch_admit'/>
    <var-decl name='abi_tenure_epoch_read' type-id='2155a301' mangled-name='abi_tenure_epoch_read' visibility='default' elf-symbol-id='abi_tenure_epoch_read'/>
    <var-decl name='abi_tenure_granter_open' type-id='34100c35' mangled-name='abi_tenure_granter_open' visibility='default' elf-symbol-id='abi_tenure_granter_open'/>
    <var-decl name='abi_tenure_granter_term' type-id='5c10527d' mangled-name='abi_tenure_granter_term' visibility='default' elf-symbol-id='abi_tenure_granter_term'/>
    <var-decl name='abi_tenure_granter_promote' type-id='33ddf979' mangled-name='abi_tenure_granter_promote' visibility='default' elf-symbol-id='abi_tenure_granter_promote'/>
    <var-decl name='abi_tenure_granter_heartbeat' type-id='e6fcec26' mangled-name='abi_tenure_granter_heartbeat' visibility='default' elf-symbol-id='abi_tenure_granter_heartbeat'/>
    <var-decl name='abi_tenure_granter_acknowledge' type-id='d8576435' mangled-name='abi_tenure_granter_acknowledge' visibility='default' elf-symbol-id='abi_tenure_granter_acknowledge'/>
    <var-decl name='abi_tenure_granter_resign' type-id='2ba073a2' mangled-name='abi_tenure_granter_resign' visibility='default' elf-symbol-id='abi_tenure_granter_resign'/>
    <var-decl name='abi_tenure_granter_free' type-id='2e10c40d' mangled-name='abi_tenure_granter_free' visibility='default' elf-symbol-id='abi_tenure_granter_free'/>
    <var-decl name='abi_tenure_node_issued_leases' type-id='24aa6151' mangled-name='abi_tenure_node_issued_leases' visibility='default' elf-symbol-id='abi_tenure_node_issued_leases'/>
    <var-decl name='abi_tenure_node_open_with_service_abi' type-id='92412e5f' mangled-name='abi_tenure_node_open_with_service_abi' visibility='default' elf-symbol-id='abi_tenure_node_open_with_service_abi'/>
    <var-decl name='abi_tenure_orchestrator_open' type-id='ae4c1f8b' mangled-name='abi_tenure_orchestrator_open' visibility='default' elf-symbol-id='abi_tenure_orchestrator_open'/>
    <var-decl name='abi_tenure_orchestrator_close' type-id='5d757997' mangled-name='abi_tenure_orchestrator_close' visibility='default' elf-symbol-id='abi_tenure_orchestrator_close'/>
    <var-decl name='abi_tenure_orchestrator_free' type-id='23abf5be' mangled-name='abi_tenure_orchestrator_free' visibility='default' elf-symbol-id='abi_tenure_orchestrator_free'/>
    <var-decl name='abi_tenure_orchestrator_schedule' type-id='c3f9df10' mangled-name='abi_tenure_orchestrator_schedule' visibility='default' elf-symbol-id='abi_tenure_orchestrator_schedule'/>
    <var-decl name='abi_tenure_orchestrator_remove' type-id='a54246a6' mangled-name='abi_tenure_orchestrator_remove' visibility='default' elf-symbol-id='abi_tenure_orchestrator_remove'/>
    <var-decl name='abi_tenure_orchestrator_pause' type-id='b0691d7a' mangled-name='abi_tenure_orchestrator_pause' visibility='default' elf-symbol-id='abi_tenure_orchestrator_pause'/>
    <var-decl name='abi_tenure_orchestrator_resume' type-id='b6c76fd4' mangled-name='abi_tenure_orchestrator_resume' visibility='default' elf-symbol-id='abi_tenure_orchestrator_resume'/>
    <var-decl name='abi_tenure_orchestrator_reset' type-id='b6c76fd4' mangled-name='abi_tenure_orchestrator_reset' visibility='default' elf-symbol-id='abi_tenure_orchestrator_reset'/>
    <var-decl name='abi_tenure_orchestrator_run_now' type-id='928644c6' mangled-name='abi_tenure_orchestrator_run_now' visibility='default' elf-symbol-id='abi_tenure_orchestrator_run_now'/>
    <var-decl name='abi_tenure_orchestrator_cancel' type-id='f2c523ea' mangled-name='abi_tenure_orchestrator_cancel' visibility='default' elf-symbol-id='abi_tenure_orchestrator_cancel'/>
    <var-decl name='abi_tenure_orchestrator_set_distributed_lock' type-id='94dce24b' mangled-name='abi_tenure_orchestrator_set_distributed_lock' visibility='default' elf-symbol-id='abi_tenure_orchestrator_set_distributed_lock'/>
    <var-decl name='abi_tenure_orchestrator_next_fires' type-id='afd716f2' mangled-name='abi_tenure_orchestrator_next_fires' visibility='default' elf-symbol-id='abi_tenure_orchestrator_next_fires'/>
    <var-decl name='abi_tenure_orchestrator_get' type-id='407d3b0e' mangled-name='abi_tenure_orchestrator_get' visibility='default' elf-symbol-id='abi_tenure_orchestrator_get'/>
    <var-decl name='abi_tenure_orchestrator_schedules' type-id='f4571a34' mangled-name='abi_tenure_orchestrator_schedules' visibility='default' elf-symbol-id='abi_tenure_orchestrator_schedules'/>
    <var-decl name='abi_tenure_orchestrator_history' type-id='f4571a34' mangled-name='abi_tenure_orchestrator_history' visibility='default' elf-symbol-id='abi_tenure_orchestrator_history'/>
    <var-decl name='abi_tenure_orchestrator_run' type-id='9d0f4ce0' mangled-name='abi_tenure_orchestrator_run' visibility='default' elf-symbol-id='abi_tenure_orchestrator_run'/>
    <var-decl name='abi_tenure_orchestrator_runs' type-id='9d0f4cdf' mangled-name='abi_tenure_orchestrator_runs' visibility='default' elf-symbol-id='abi_tenure_orchestrator_runs'/>
    <var-decl name='abi_tenure_orchestrator_status' type-id='ea27251d' mangled-name='abi_tenure_orchestrator_status' visibility='default' elf-symbol-id='abi_tenure_orchestrator_status'/>
    <var-decl name='abi_tenure_orchestrator_health' type-id='ea27251d' mangled-name='abi_tenure_orchestrator_health' visibility='default' elf-symbol-id='abi_tenure_orchestrator_health'/>
    <var-decl name='abi_tenure_orchestrator_handlers' type-id='ea27251d' mangled-name='abi_tenure_orchestrator_handlers' visibility='default' elf-symbol-id='abi_tenure_orchestrator_handlers'/>
    <var-decl name='abi_tenure_orchestrator_task' type-id='21e6d074' mangled-name='abi_tenure_orchestrator_task' visibility='default' elf-symbol-id='abi_tenure_orchestrator_task'/>
    <var-decl name='abi_tenure_task_get_info' type-id='598d5cfc' mangled-name='abi_tenure_task_get_info' visibility='default' elf-symbol-id='abi_tenure_task_get_info'/>
    <var-decl name='abi_tenure_task_stop_reason' type-id='630cae89' mangled-name='abi_tenure_task_stop_reason' visibility='default' elf-symbol-id='abi_tenure_task_stop_reason'/>
    <var-decl name='abi_tenure_task_check' type-id='aabd1253' mangled-name='abi_tenure_task_check' visibility='default' elf-symbol-id='abi_tenure_task_check'/>
    <var-decl name='abi_tenure_task_finish' type-id='ae14fc92' mangled-name='abi_tenure_task_finish' visibility='default' elf-symbol-id='abi_tenure_task_finish'/>
    <var-decl name='abi_tenure_task_free' type-id='cf7cf50f' mangled-name='abi_tenure_task_free' visibility='default' elf-symbol-id='abi_tenure_task_free'/>
    <var-decl name='abi_tenure_groups_watch' type-id='f0caf25c' mangled-name='abi_tenure_groups_watch' visibility='default' elf-symbol-id='abi_tenure_groups_watch'/>
    <var-decl name='abi_tenure_replica_open' type-id='a76ce46c' mangled-name='abi_tenure_replica_open' visibility='default' elf-symbol-id='abi_tenure_replica_open'/>
    <var-decl name='abi_tenure_replica_start' type-id='6bd7ddfd' mangled-name='abi_tenure_replica_start' visibility='default' elf-symbol-id='abi_tenure_replica_start'/>
    <var-decl name='abi_tenure_replica_gate' type-id='ef3b9a3b' mangled-name='abi_tenure_replica_gate' visibility='default' elf-symbol-id='abi_tenure_replica_gate'/>
    <var-decl name='abi_tenure_replica_primary' type-id='106b3a9c' mangled-name='abi_tenure_replica_primary' visibility='default' elf-symbol-id='abi_tenure_replica_primary'/>
    <var-decl name='abi_tenure_replica_role_of' type-id='dbaec48c' mangled-name='abi_tenure_replica_role_of' visibility='default' elf-symbol-id='abi_tenure_replica_role_of'/>
    <var-decl name='abi_tenure_replica_peers' type-id='6a362e55' mangled-name='abi_tenure_replica_peers' visibility='default' elf-symbol-id='abi_tenure_replica_peers'/>
    <var-decl name='abi_tenure_replica_status' type-id='06e7e709' mangled-name='abi_tenure_replica_status' visibility='default' elf-symbol-id='abi_tenure_replica_status'/>
    <var-decl name='abi_tenure_replica_wait_registered' type-id='7ecb9e3c' mangled-name='abi_tenure_replica_wait_registered' visibility='default' elf-symbol-id='abi_tenure_replica_wait_registered'/>
    <var-decl name='abi_tenure_replica_resign' type-id='172556e8' mangled-name='abi_tenure_replica_resign' visibility='default' elf-symbol-id='abi_tenure_replica_resign'/>
    <var-decl name='abi_tenure_replica_report_unhealthy' type-id='a9dbef80' mangled-name='abi_tenure_replica_report_unhealthy' visibility='default' elf-symbol-id='abi_tenure_replica_report_unhealthy'/>
    <var-decl name='abi_tenure_replica_report_healthy' type-id='6bd7ddfd' mangled-name='abi_tenure_replica_report_healthy' visibility='default' elf-symbol-id='abi_tenure_replica_report_healthy'/>
    <var-decl name='abi_tenure_replica_report_link' type-id='e80fa42d' mangled-name='abi_tenure_replica_report_link' visibility='default' elf-symbol-id='abi_tenure_replica_report_link'/>
    <var-decl name='abi_tenure_replica_set_priority' type-id='7ecb9e3b' mangled-name='abi_tenure_replica_set_priority' visibility='default' elf-symbol-id='abi_tenure_replica_set_priority'/>
    <var-decl name='abi_tenure_replica_set_persistence' type-id='a9dbef80' mangled-name='abi_tenure_replica_set_persistence' visibility='default' elf-symbol-id='abi_tenure_replica_set_persistence'/>
    <var-decl name='abi_tenure_replica_close' type-id='7ecb9e3c' mangled-name='abi_tenure_replica_close' visibility='default' elf-symbol-id='abi_tenure_replica_close'/>
    <var-decl name='abi_tenure_replica_free' type-id='9d376300' mangled-name='abi_tenure_replica_free' visibility='default' elf-symbol-id='abi_tenure_replica_free'/>
    <var-decl name='abi_tenure_replica_confirmed' type-id='8a3b213f' mangled-name='abi_tenure_replica_confirmed' visibility='default' elf-symbol-id='abi_tenure_replica_confirmed'/>
    <var-decl name='abi_type_tenure_bytes' type-id='de1bb7e8' mangled-name='abi_type_tenure_bytes' visibility='default' elf-symbol-id='abi_type_tenure_bytes'/>
    <var-decl name='abi_type_tenure_pair' type-id='044d7d97' mangled-name='abi_type_tenure_pair' visibility='default' elf-symbol-id='abi_type_tenure_pair'/>
    <var-decl name='abi_type_tenure_error' type-id='45eeb267' mangled-name='abi_type_tenure_error' visibility='default' elf-symbol-id='abi_type_tenure_error'/>
    <var-decl name='abi_type_tenure_permit' type-id='ff86ffda' mangled-name='abi_type_tenure_permit' visibility='default' elf-symbol-id='abi_type_tenure_permit'/>
    <var-decl name='abi_type_tenure_borrow' type-id='171fbad0' mangled-name='abi_type_tenure_borrow' visibility='default' elf-symbol-id='abi_type_tenure_borrow'/>
    <var-decl name='abi_type_tenure_node_opts' type-id='e29d0794' mangled-name='abi_type_tenure_node_opts' visibility='default' elf-symbol-id='abi_type_tenure_node_opts'/>
    <var-decl name='abi_type_tenure_node' type-id='a48c81f8' mangled-name='abi_type_tenure_node' visibility='default' elf-symbol-id='abi_type_tenure_node'/>
    <var-decl name='abi_type_tenure_event' type-id='b353207d' mangled-name='abi_type_tenure_event' visibility='default' elf-symbol-id='abi_type_tenure_event'/>
    <var-decl name='abi_type_tenure_session' type-id='66d89642' mangled-name='abi_type_tenure_session' visibility='default' elf-symbol-id='abi_type_tenure_session'/>
    <var-decl name='abi_type_tenure_lock_opts' type-id='ae8f911b' mangled-name='abi_type_tenure_lock_opts' visibility='default' elf-symbol-id='abi_type_tenure_lock_opts'/>
    <var-decl name='abi_type_tenure_holder' type-id='ba945b9a' mangled-name='abi_type_tenure_holder' visibility='default' elf-symbol-id='abi_type_tenure_holder'/>
    <var-decl name='abi_type_tenure_contenders' type-id='092e0413' mangled-name='abi_type_tenure_contenders' visibility='default' elf-symbol-id='abi_type_tenure_contenders'/>
    <var-decl name='abi_type_tenure_lock_info' type-id='40cc7945' mangled-name='abi_type_tenure_lock_info' visibility='default' elf-symbol-id='abi_type_tenure_lock_info'/>
    <var-decl name='abi_type_tenure_gate_opts' type-id='0b2bef0b' mangled-name='abi_type_tenure_gate_opts' visibility='default' elf-symbol-id='abi_type_tenure_gate_opts'/>
    <var-decl name='abi_type_tenure_gate' type-id='0dfd58bf' mangled-name='abi_type_tenure_gate' visibility='default' elf-symbol-id='abi_type_tenure_gate'/>
    <var-decl name='abi_type_tenure_heartbeat' type-id='ff7be975' mangled-name='abi_type_tenure_heartbeat' visibility='default' elf-symbol-id='abi_type_tenure_heartbeat'/>
    <var-decl name='abi_type_tenure_heartbeat_reply' type-id='c36dc4d1' mangled-name='abi_type_tenure_heartbeat_reply' visibility='default' elf-symbol-id='abi_type_tenure_heartbeat_reply'/>
    <var-decl name='abi_type_tenure_gate_status' type-id='129103c8' mangled-name='abi_type_tenure_gate_status' visibility='default' elf-symbol-id='abi_type_tenure_gate_status'/>
    <var-decl name='abi_type_tenure_heartbeat_receiver' type-id='16da83fc' mangled-name='abi_type_tenure_heartbeat_receiver' visibility='default' elf-symbol-id='abi_type_tenure_heartbeat_receiver'/>
    <var-decl name='abi_type_tenure_epoch_record' type-id='b3ab2827' mangled-name='abi_type_tenure_epoch_record' visibility='default' elf-symbol-id='abi_type_tenure_epoch_record'/>
    <var-decl name='abi_type_tenure_granter' type-id='54cd204b' mangled-name='abi_type_tenure_granter' visibility='default' elf-symbol-id='abi_type_tenure_granter'/>
    <var-decl name='abi_type_tenure_lease_grant' type-id='84dbad09' mangled-name='abi_type_tenure_lease_grant' visibility='default' elf-symbol-id='abi_type_tenure_lease_grant'/>
    <var-decl name='abi_type_tenure_issued_lease' type-id='5c1b782f' mangled-name='abi_type_tenure_issued_lease' visibility='default' elf-symbol-id='abi_type_tenure_issued_lease'/>
    <var-decl name='abi_type_tenure_lock_holder' type-id='0e9ce628' mangled-name='abi_type_tenure_lock_holder' visibility='default' elf-symbol-id='abi_type_tenure_lock_holder'/>
    <var-decl name='abi_type_tenure_lock_service' type-id='fea87162' mangled-name='abi_type_tenure_lock_service' visibility='default' elf-symbol-id='abi_type_tenure_lock_service'/>
    <var-decl name='abi_type_tenure_orchestrator_opts' type-id='4fe88b8c' mangled-name='abi_type_tenure_orchestrator_opts' visibility='default' elf-symbol-id='abi_type_tenure_orchestrator_opts'/>
    <var-decl name='abi_type_tenure_orchestrator' type-id='f3807160' mangled-name='abi_type_tenure_orchestrator' visibility='default' elf-symbol-id='abi_type_tenure_orchestrator'/>
    <var-decl name='abi_type_tenure_task_dependency' type-id='b88b51c4' mangled-name='abi_type_tenure_task_dependency' visibility='default' elf-symbol-id='abi_type_tenure_task_dependency'/>
    <var-decl name='abi_type_tenure_task_spec' type-id='d1e3835a' mangled-name='abi_type_tenure_task_spec' visibility='default' elf-symbol-id='abi_type_tenure_task_spec'/>
    <var-decl name='abi_type_tenure_time_window' type-id='5c4573bb' mangled-name='abi_type_tenure_time_window' visibility='default' elf-symbol-id='abi_type_tenure_time_window'/>
    <var-decl name='abi_type_tenure_schedule' type-id='213bfa44' mangled-name='abi_type_tenure_schedule' visibility='default' elf-symbol-id='abi_type_tenure_schedule'/>
    <var-decl name='abi_type_tenure_run_opts' type-id='7178de4b' mangled-name='abi_type_tenure_run_opts' visibility='default' elf-symbol-id='abi_type_tenure_run_opts'/>
    <var-decl name='abi_type_tenure_task' type-id='b16909cc' mangled-name='abi_type_tenure_task' visibility='default' elf-symbol-id='abi_type_tenure_task'/>
    <var-decl name='abi_type_tenure_task_info' type-id='1fac7a28' mangled-name='abi_type_tenure_task_info' visibility='default' elf-symbol-id='abi_type_tenure_task_info'/>
    <var-decl name='abi_type_tenure_location' type-id='57774e0e' mangled-name='abi_type_tenure_location' visibility='default' elf-symbol-id='abi_type_tenure_location'/>
    <var-decl name='abi_type_tenure_replica_peer' type-id='7eed1ddc' mangled-name='abi_type_tenure_replica_peer' visibility='default' elf-symbol-id='abi_type_tenure_replica_peer'/>
    <var-decl name='abi_type_tenure_group_change' type-id='002f2157' mangled-name='abi_type_tenure_group_change' visibility='default' elf-symbol-id='abi_type_tenure_group_change'/>
    <var-decl name='abi_type_tenure_position' type-id='68538a3b' mangled-name='abi_type_tenure_position' visibility='default' elf-symbol-id='abi_type_tenure_position'/>
    <var-decl name='abi_type_tenure_upstream' type-id='899a41a0' mangled-name='abi_type_tenure_upstream' visibility='default' elf-symbol-id='abi_type_tenure_upstream'/>
    <var-decl name='abi_type_tenure_replica_host' type-id='68e3f216' mangled-name='abi_type_tenure_replica_host' visibility='default' elf-symbol-id='abi_type_tenure_replica_host'/>
    <var-decl name='abi_type_tenure_replica_opts' type-id='8f151012' mangled-name='abi_type_tenure_replica_opts' visibility='default' elf-symbol-id='abi_type_tenure_replica_opts'/>
    <var-decl name='abi_type_tenure_replica' type-id='c5d1f99e' mangled-name='abi_type_tenure_replica' visibility='default' elf-symbol-id='abi_type_tenure_replica'/>
    <var-decl name='abi_type_tenure_log_position' type-id='b69aa1c3' mangled-name='abi_type_tenure_log_position' visibility='default' elf-symbol-id='abi_type_tenure_log_position'/>
    <function-type size-in-bits='64' id='9478eaeb'>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='8f92235e'/>
      <return type-id='c894953d'/>
    </function-type>
    <function-type size-in-bits='64' id='36b29fe6'>
      <parameter type-id='ff86ffda'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='c894953d'/>
      <parameter type-id='4aafb922'/>
      <return type-id='c894953d'/>
    </function-type>
    <function-type size-in-bits='64' id='403dbc71'>
      <return type-id='80f4b756'/>
    </function-type>
    <function-type size-in-bits='64' id='cacf0f16'>
      <parameter type-id='3ff5601b'/>
      <return type-id='80f4b756'/>
    </function-type>
    <function-type size-in-bits='64' id='fe200978'>
      <return type-id='dd732755'/>
    </function-type>
    <function-type size-in-bits='64' id='0ec34d97'>
      <parameter type-id='171fbad0'/>
      <return type-id='dd732755'/>
    </function-type>
    <function-type size-in-bits='64' id='d4858194'>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='d63fb251'>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='4aafb922'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='6870396a'>
      <parameter type-id='0b2315ea'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='e7e05dc5'>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='bcb61765'>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='b3ab2826'/>
      <parameter type-id='d8e6b335'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='922ed90c'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='bd7e594f'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='16da83fb'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='324ec938'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='c212963b'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='66f25bea'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='1b472ced'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='7173a83e'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='f1973536'/>
      <parameter type-id='c36dc4d0'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='b2a21c09'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='08cbd8ee'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='6f094ecc'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='27492e17'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='d45357e1'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='480de997'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='23780bc0'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='5b6ff78f'>
      <parameter type-id='9ffbfe38'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='a5a96b35'>
      <parameter type-id='16dce39c'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='226baca1'>
      <parameter type-id='16dce39c'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='f4cb5294'>
      <parameter type-id='16dce39c'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='47d18c86'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='9c86eb38'>
      <parameter type-id='16dce39c'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='e526b941'>
      <parameter type-id='16dce39c'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='d8e6b335'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='019cb72a'>
      <parameter type-id='b10dd7db'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='002bddd5'>
      <parameter type-id='b10dd7db'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='95016f59'>
      <parameter type-id='de83407f'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='e8c86154'>
      <parameter type-id='de83407f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='7d959ad4'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='b59d7dce'/>
      <parameter type-id='a9d32e16'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='c9792a54'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9e13ec3c'/>
      <parameter type-id='0dfd58be'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='99b518f5'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='d45c1b46'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='33582412'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='2aefc4f3'/>
      <parameter type-id='d6febb87'/>
      <parameter type-id='c5d1f99d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='c4851ed0'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9da381c4'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='72568f52'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='b59d7dce'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='2d9fe1ec'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='66d89641'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='91082eb1'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='54cd204a'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='11452399'>
      <parameter type-id='de83407f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='8f92235e'/>
      <parameter type-id='2e64bb2d'/>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='03d470c2'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='12cf2a15'/>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='5a04f78f'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='7d11dc6b'/>
      <parameter type-id='f380715f'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='2432af05'>
      <parameter type-id='de83407f'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='ae05939f'>
      <parameter type-id='62f8cf84'/>
      <parameter type-id='66d89641'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='293c5493'>
      <parameter type-id='de83407f'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='142aa844'>
      <parameter type-id='de83407f'/>
      <parameter type-id='2e64bb2d'/>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='419f42d1'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='10f321dc'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='43707430'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9da381c4'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='eef858b4'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='1cd2859a'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='8276a802'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='65da6f6a'/>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='b7f9d8e6'/>
      <parameter type-id='8f92235e'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='11bbc572'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='97a3d1da'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='8f92235e'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='761fe848'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='8f92235e'/>
      <parameter type-id='e37ce48f'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='084dd09c'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='3c51e27f'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='77e47ebc'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='e1fa5dce'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='425ba0cd'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='baf5f583'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='8f92235e'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='baf5f584'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='eec4d768'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='509c09cb'>
      <parameter type-id='c27b0f57'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='cffedd91'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='c894953d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='8df3e025'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='6f441bf6'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='67750cd6'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9b23c9ad'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='c890a737'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='1b472ced'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='f1629869'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='927511fd'/>
      <parameter type-id='78c01427'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='7530d172'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='4aafb922'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='a4a295e1'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='be591972'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='d4d002ac'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='1836e29b'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='c56f1ef3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='8c9724c7'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='8f92235e'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='8c9724c8'>
      <parameter type-id='b91f6d4d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='9f3491bc'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='b7d31e3a'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='b3d8ee7c'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='2a645690'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='b3d8ee7c'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='27b347d7'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='b3d8ee7c'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='4e539785'/>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='009ce59f'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='ab70a428'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='a1bdbb6a'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='6a8c5ac9'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='95fc41e0'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='6a8c5ac9'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='05e31cc4'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='d8e6b335'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='e408ef83'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='9a0ba108'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='09eef3cc'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='c6c95fc3'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='4a81712e'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='c894953d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='29adcd75'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='4f78c7e5'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='4e539785'/>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='40a20305'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='118aea5b'/>
      <parameter type-id='b59d7dce'/>
      <parameter type-id='b3d8ee7c'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='4b62d2cd'>
      <parameter type-id='c9d5e909'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='0901c988'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='c92afd8d'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='d8e6b335'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='ab3012f0'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='4aafb922'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='762d2738'>
      <parameter type-id='679c6ad6'/>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='19911242'>
      <parameter type-id='679c6ad6'/>
      <parameter type-id='1fac7a27'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='57cd366f'>
      <parameter type-id='679c6ad6'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='d4e9f795'>
      <parameter type-id='679c6ad6'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='4aafb922'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='59e20191'>
      <parameter type-id='dd732755'/>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='171fbad0'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='8b88eccc'>
      <parameter type-id='dd732755'/>
      <parameter type-id='ff86ffda'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='9231ca52'>
      <parameter type-id='dd732755'/>
      <parameter type-id='5d6479ae'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='90854c32'>
      <parameter type-id='dd732755'/>
      <parameter type-id='8f92235e'/>
      <parameter type-id='ff86ffda'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='7e87dafe'>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='e810361f'/>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='2dcde402'>
      <parameter type-id='171fbad0'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='f8106fbc'>
      <parameter type-id='ff86ffda'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='c1af62f6'>
      <parameter type-id='ff86ffda'/>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='171fbad0'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='74a0a884'>
      <parameter type-id='ff86ffda'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='d36ddc54'>
      <parameter type-id='8f92235e'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='91fdc467'/>
      <parameter type-id='a48c81f7'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='baff165b'>
      <parameter type-id='8f92235e'/>
      <parameter type-id='91fdc468'/>
      <parameter type-id='77e47ebb'/>
      <parameter type-id='a48c81f8'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='dbe97921'>
      <parameter type-id='8f92235e'/>
      <parameter type-id='91fdc467'/>
      <parameter type-id='a48c81f7'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='1c3f7df4'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='e8d2f96d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='5b29320d'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='68538a3a'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='476081b8'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='5a367732'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='0e9ce627'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='8bf0e64e'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='7187df01'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='5d6479ae'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='338213a0'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='3d19dcec'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='679c6ad6'/>
      <parameter type-id='45eeb267'/>
      <return type-id='3ff5601b'/>
    </function-type>
    <function-type size-in-bits='64' id='ae2eaa42'>
      <return type-id='8f92235e'/>
    </function-type>
    <function-type size-in-bits='64' id='93976292'>
      <parameter type-id='dd732755'/>
      <return type-id='8f92235e'/>
    </function-type>
    <function-type size-in-bits='64' id='9eb53f84'>
      <parameter type-id='dd732755'/>
      <parameter type-id='9c313c2d'/>
      <return type-id='9c313c2d'/>
    </function-type>
    <function-type size-in-bits='64' id='61fd5d0d'>
      <parameter type-id='9ffbfe38'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='0a08e821'>
      <parameter type-id='16dce39c'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='2a111350'>
      <parameter type-id='b10dd7db'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='066dfb30'>
      <parameter type-id='de83407f'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='75880edc'>
      <parameter type-id='c27b0f57'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='f525c9d6'>
      <parameter type-id='b91f6d4d'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='7660670e'>
      <parameter type-id='c9d5e909'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='8b9ae9fd'>
      <parameter type-id='f3431fe4'/>
      <parameter type-id='f5c976c3'/>
      <parameter type-id='9c313c2d'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='eb60bb0b'>
      <parameter type-id='679c6ad6'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='d4b7325d'>
      <parameter type-id='171fbad0'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='2c128087'>
      <parameter type-id='171fbad0'/>
      <parameter type-id='9c313c2d'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='2d09f04f'>
      <parameter type-id='ff86ffda'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='7e36ceef'>
      <parameter type-id='ff86ffda'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='c894953d'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='0ff4b12c'/>
      <parameter type-id='eaa32e2f'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='c5c76c9c'>
      <parameter type-id='eaa32e2f'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='92663839'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='e22dd6ae'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='9e08c24e'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='329ca915'/>
      <parameter type-id='b59d7dce'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='2922fb19'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='3ff5601b'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='5dedb03d'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='0b2315ea'/>
      <parameter type-id='0b2315ea'/>
      <return type-id='48b5725f'/>
    </function-type>
    <function-type size-in-bits='64' id='5a3e3222'>
      <parameter type-id='eaa32e2f'/>
      <parameter type-id='3ff5601b'/>
      <parameter type-id='9c313c2d'/>
      <parameter type-id='d9dac22c'/>
      <return type-id='48b5725f'/>
    </function-type>
  </abi-instr>
</abi-corpus>
