# Each letter is the id of a machine.

variables {
  values  = {}
  masters = 1
}

run "two" {
  variables {
    workers = 2
    ids     = { masters = ["m"], workers = ["a", "b"] }
    now     = "1"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "raised" {
  variables {
    workers = 3
    ids     = { masters = ["m"], workers = ["a", "b", "c"], file_servers = ["f"] }
    now     = "2"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "lowered" {
  command = plan

  variables {
    workers = 2
    ids     = { masters = ["m"], workers = ["a", "b"], file_servers = ["f"] }
    now     = "3"
  }

  assert {
    condition     = strcontains(one(output.refusals), "deletes 1 of the nodes")
    error_message = "It is not refused for that reason."
  }
}

run "replaced_and_raised" {
  command = plan

  variables {
    workers = 4
    ids     = { masters = ["m"], workers = ["x", "y", "c", "d"], file_servers = ["f"] }
    now     = "4"
  }

  assert {
    condition     = strcontains(one(output.refusals), "deletes 2 of the nodes")
    error_message = "It is not refused for that reason."
  }
}

run "file_server_dropped" {
  command = plan

  variables {
    workers = 3
    ids     = { masters = ["m"], workers = ["a", "b", "c"] }
    now     = "5"
  }

  assert {
    condition     = strcontains(one(output.refusals), "the file server")
    error_message = "It is not refused for that reason."
  }
}

run "file_server_replaced" {
  command = plan

  variables {
    workers = 3
    ids     = { masters = ["m"], workers = ["a", "b", "c"], file_servers = ["g"] }
    now     = "6"
  }

  assert {
    condition     = strcontains(one(output.refusals), "the file server")
    error_message = "It is not refused for that reason."
  }
}

run "only_the_quorum_confirmed" {
  command = plan

  variables {
    workers = 2
    ids     = { masters = ["m"], workers = ["a", "b"], file_servers = ["f"] }
    now     = "7"
  }

  plan_options {
    replace = [terraform_data.quorum]
  }

  assert {
    condition     = strcontains(one(output.refusals), "deletes 1 of the nodes")
    error_message = "It is not refused for that reason."
  }
}

run "confirmed" {
  variables {
    workers = 2
    ids     = { masters = ["m"], workers = ["a", "b"] }
    now     = "8"
  }

  plan_options {
    replace = [terraform_data.volumes]
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "stays" {
  variables {
    workers = 2
    ids     = { masters = ["m"], workers = ["a", "b"] }
    now     = "9"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "the_confirmation_counted_once" {
  command = plan

  variables {
    workers = 1
    ids     = { masters = ["m"], workers = ["a"] }
    now     = "10"
  }

  assert {
    condition     = strcontains(one(output.refusals), "deletes 1 of the nodes")
    error_message = "It is not refused for that reason."
  }
}
