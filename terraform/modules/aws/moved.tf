# The addresses that resources had in the modules of 0.1. Their route table is replaced: it has a route inline, which `aws_route` could not create again.

moved {
  from = aws_vpc.cluster
  to   = aws_vpc.cluster[0]
}

moved {
  from = aws_internet_gateway.cluster
  to   = aws_internet_gateway.cluster[0]
}

moved {
  from = aws_subnet.cluster
  to   = aws_subnet.machines
}

moved {
  from = aws_route_table_association.cluster
  to   = aws_route_table_association.machines
}

moved {
  from = aws_lb.api
  to   = aws_lb.cluster["api"]
}

moved {
  from = aws_lb_target_group.api
  to   = aws_lb_target_group.cluster["api"]
}

moved {
  from = aws_lb_listener.api
  to   = aws_lb_listener.cluster["api"]
}

moved {
  from = aws_lb_target_group_attachment.api[0]
  to   = aws_lb_target_group_attachment.master["api 1"]
}

moved {
  from = aws_lb_target_group_attachment.api[1]
  to   = aws_lb_target_group_attachment.master["api 2"]
}

moved {
  from = aws_lb_target_group_attachment.api[2]
  to   = aws_lb_target_group_attachment.master["api 3"]
}

moved {
  from = aws_lb_target_group_attachment.api[3]
  to   = aws_lb_target_group_attachment.master["api 4"]
}

moved {
  from = aws_lb_target_group_attachment.api[4]
  to   = aws_lb_target_group_attachment.master["api 5"]
}
