package mainstay;

import io.nexusrpc.Operation;
import io.nexusrpc.Service;
import io.nexusrpc.handler.OperationHandler;
import io.nexusrpc.handler.OperationImpl;
import io.nexusrpc.handler.ServiceImpl;
import io.temporal.client.WorkflowClient;
import io.temporal.client.WorkflowClientOptions;
import io.temporal.client.WorkflowOptions;
import io.temporal.nexus.Nexus;
import io.temporal.nexus.WorkflowRunOperation;
import io.temporal.serviceclient.WorkflowServiceStubs;
import io.temporal.serviceclient.WorkflowServiceStubsOptions;
import io.temporal.worker.Worker;
import io.temporal.worker.WorkerFactory;
import io.temporal.workflow.WorkflowInterface;
import io.temporal.workflow.WorkflowMethod;

/** Serves the Nexus service of tests/python/billing.py until its standard input ends: ADDRESS NAMESPACE QUEUE. */
public final class BillingWorker {
  private BillingWorker() {}

  public record Bill(String name, int amount, boolean waits) {}

  @Service
  public interface Billing {
    @Operation
    int price(int count);

    @Operation
    String charge(Bill bill);
  }

  @WorkflowInterface
  public interface Charge {
    @WorkflowMethod
    String run(Bill bill);
  }

  public static final class ChargeImpl implements Charge {
    @Override
    public String run(Bill bill) {
      return "Java charged " + bill.amount();
    }
  }

  @ServiceImpl(service = Billing.class)
  public static final class BillingImpl {
    @OperationImpl
    public OperationHandler<Integer, Integer> price() {
      return OperationHandler.sync((context, details, count) -> 3 * count);
    }

    @OperationImpl
    public OperationHandler<Bill, String> charge() {
      return WorkflowRunOperation.fromWorkflowMethod(
          (context, details, bill) -> {
            WorkflowOptions options = WorkflowOptions.newBuilder().setWorkflowId("charge-" + bill.name()).build();
            return Nexus.getOperationContext().getWorkflowClient().newWorkflowStub(Charge.class, options)::run;
          });
    }
  }

  public static void main(String[] words) throws Exception {
    WorkflowServiceStubs service = WorkflowServiceStubs.newServiceStubs(WorkflowServiceStubsOptions.newBuilder().setTarget(words[0]).build());
    WorkflowClient client = WorkflowClient.newInstance(service, WorkflowClientOptions.newBuilder().setNamespace(words[1]).build());
    WorkerFactory factory = WorkerFactory.newInstance(client);
    Worker worker = factory.newWorker(words[2]);
    worker.registerWorkflowImplementationTypes(ChargeImpl.class);
    worker.registerNexusServiceImplementation(new BillingImpl());
    factory.start();
    System.in.readAllBytes();
    // The SDK's threads would go on.
    System.exit(0);
  }
}
